/* A PKCS#11 module around SoftHSM that imitates the limits of a device. Compile it with -DDEVICE=NAME:
 *
 *   CLOUDHSM  read-write sessions only; GCM wants a vector of zeros and overwrites it; no key wrap;
 *             no flags about wrong PINs; public keys need CKA_PRIVATE
 *   LUNA      FIPS mode: GCM wants no vector, and appends one of 16 bytes; no standard key wrap
 *   YUBIHSM   no GCM, no key wrap, no CKA_WRAP on AES keys, no session keys, no CKA_PRIVATE on public keys
 *   NETHSM    no GCM, no key wrap; stores every key, under its CKA_ID if it has one; names of
 *             letters and digits; a key may always decrypt
 *   TPM2      no GCM, no key wrap, no C_GenerateKey; stores every key; RSA up to 2048 bits; no
 *             key pair that may only sign
 *   NSHIELD   no CKA_PRIVATE on public keys; none of its other limits is imitated
 *   SOFTHSM   changes nothing
 *
 * YUBIHSM, NETHSM and TPM2 do no public-key operations, and have OAEP with SHA-256, which SoftHSM lacks.
 * Two more are defective: KEEPS_ZEROS wants a vector of zeros and uses it; IGNORES_AAD does not authenticate the AAD.
 *
 * Each login appends "SERIAL ok" or "SERIAL wrong" to the file $SOFTHSM2_CONF.logins.
 * faulty_token.c explains the function list. */
#define _GNU_SOURCE
#include <ctype.h>
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

enum { SOFTHSM, CLOUDHSM, LUNA, YUBIHSM, NETHSM, TPM2, NSHIELD, KEEPS_ZEROS, IGNORES_AAD };
#define IS_SMALL (DEVICE == YUBIHSM || DEVICE == NETHSM || DEVICE == TPM2)

typedef unsigned long ul;
typedef unsigned char byte;
struct functions { byte version[2]; void *at[68]; };
struct mechanism { ul type; void *parameter; ul bytes; };
struct attribute { ul type; void *value; ul bytes; };
struct gcm { byte *iv; ul iv_bytes, iv_bits; byte *aad; ul aad_bytes, tag_bits; };
struct token_info { char label[32], manufacturer[32], model[16], serial[16]; ul flags; byte rest[104]; };

enum {
    GET_FUNCTION_LIST = 3, GET_TOKEN_INFO = 6, GET_MECHANISM_LIST = 7, OPEN_SESSION = 12, GET_SESSION_INFO = 15,
    LOGIN = 18, ENCRYPT_INIT = 29, ENCRYPT = 30, DECRYPT_INIT = 33, DECRYPT = 34, DIGEST_INIT = 37, DIGEST = 38,
    VERIFY_INIT = 48, GENERATE_KEY = 58, GENERATE_KEY_PAIR = 59, WRAP_KEY = 60, UNWRAP_KEY = 61,
};
enum {
    CKR_GENERAL_ERROR = 5, CKR_FUNCTION_FAILED = 6, CKR_ATTRIBUTE_TYPE_INVALID = 0x12,
    CKR_ATTRIBUTE_VALUE_INVALID = 0x13, CKR_ENCRYPTED_DATA_INVALID = 0x40, CKR_FUNCTION_NOT_SUPPORTED = 0x54,
    CKR_MECHANISM_INVALID = 0x70, CKR_MECHANISM_PARAM_INVALID = 0x71, CKR_PIN_INCORRECT = 0xa0,
    CKR_BUFFER_TOO_SMALL = 0x150,
};
enum {
    CKM_RSA_PKCS = 1, CKM_RSA_X_509 = 3, CKM_RSA_PKCS_OAEP = 9, CKM_SHA256 = 0x250, CKM_AES_GCM = 0x1087,
    CKM_AES_KEY_WRAP = 0x2109, CKM_AES_KEY_WRAP_PAD = 0x210a,
};
enum { CKA_TOKEN = 1, CKA_LABEL = 3, CKA_ID = 0x102, CKA_DECRYPT = 0x105, CKA_WRAP = 0x106, CKA_MODULUS_BITS = 0x121 };
enum { CKA_PRIVATE = 2 };
enum { CKF_RW_SESSION = 2, CKF_USER_PIN_FLAGS = 0x70000 };
enum { HASH = 32, LUNA_IV = 16, TEMPLATE_MAX = 32, RSA_BYTES_MAX = 512 };

static struct functions list, real;
/* The state of an operation, between its first call and its last one. */
static __thread int appends_iv, removes_oaep;
static __thread byte own_iv[LUNA_IV];

/* Calls a function of SoftHSM. The arguments must have the types of its parameters. */
#define CALL(function, ...) ((ul (*)(ul, ...))real.at[function])(__VA_ARGS__)

static int is_hidden(ul type) {
    int is_key_wrap = type == CKM_AES_KEY_WRAP || type == CKM_AES_KEY_WRAP_PAD;
    return DEVICE != SOFTHSM && (is_key_wrap || (IS_SMALL && type == CKM_AES_GCM));
}

static ul unsupported(void) { return CKR_FUNCTION_NOT_SUPPORTED; }

static ul get_token_info(ul slot, struct token_info *info) {
    ul result = CALL(GET_TOKEN_INFO, slot, info);
    if (result == 0 && DEVICE == CLOUDHSM) info->flags &= ~(ul)CKF_USER_PIN_FLAGS;
    return result;
}

static ul get_mechanism_list(ul slot, ul *types, ul *count) {
    ul all[512], listed = 512, kept = 0, result = CALL(GET_MECHANISM_LIST, slot, all, &listed);
    if (result != 0) return result;
    for (ul i = 0; i < listed; i++)
        if (!is_hidden(all[i])) all[kept++] = all[i];
    if (types && *count < kept) result = CKR_BUFFER_TOO_SMALL;
    else if (types) memcpy(types, all, kept * sizeof(ul));
    *count = kept;
    return result;
}

static ul open_session(ul slot, ul flags, void *application, void *notify, ul *session) {
    if (DEVICE == CLOUDHSM && !(flags & CKF_RW_SESSION)) return CKR_FUNCTION_FAILED;
    return CALL(OPEN_SESSION, slot, flags, application, notify, session);
}

static ul login(ul session, ul user, byte *pin, ul pin_bytes) {
    ul result = CALL(LOGIN, session, user, pin, pin_bytes), about[4];
    struct token_info info;
    char path[4096];
    if (result != 0 && result != CKR_PIN_INCORRECT) return result;
    if (CALL(GET_SESSION_INFO, session, about) != 0 || CALL(GET_TOKEN_INFO, about[0], &info) != 0) abort();
    snprintf(path, sizeof path, "%s.logins", getenv("SOFTHSM2_CONF"));
    FILE *log = fopen(path, "a");
    if (!log) abort();
    fprintf(log, "%.16s %s\n", info.serial, result == 0 ? "ok" : "wrong");
    fclose(log);
    return result;
}

static ul encrypt_init(ul session, struct mechanism *mechanism, ul key) {
    static const byte zeros[12];
    int is_rsa = mechanism->type == CKM_RSA_PKCS_OAEP || mechanism->type == CKM_RSA_PKCS;
    appends_iv = 0;
    if (is_hidden(mechanism->type) || (IS_SMALL && is_rsa)) return CKR_MECHANISM_INVALID;
    if (mechanism->type != CKM_AES_GCM) return CALL(ENCRYPT_INIT, session, mechanism, key);
    struct gcm gcm = *(struct gcm *)mechanism->parameter;
    struct mechanism changed = {CKM_AES_GCM, &gcm, sizeof gcm};
    if (DEVICE == CLOUDHSM || DEVICE == KEEPS_ZEROS) {
        if (gcm.iv_bytes != sizeof zeros || memcmp(gcm.iv, zeros, sizeof zeros)) return CKR_MECHANISM_PARAM_INVALID;
        if (DEVICE == CLOUDHSM && getrandom(gcm.iv, sizeof zeros, 0) != sizeof zeros) abort();
    }
    if (DEVICE == LUNA) {
        if (gcm.iv_bytes != 0) return CKR_MECHANISM_PARAM_INVALID;
        if (getrandom(own_iv, LUNA_IV, 0) != LUNA_IV) abort();
        gcm.iv = own_iv, gcm.iv_bytes = LUNA_IV, gcm.iv_bits = 8 * LUNA_IV, appends_iv = 1;
    }
    if (DEVICE == IGNORES_AAD) gcm.aad_bytes = 0;
    return CALL(ENCRYPT_INIT, session, &changed, key);
}

static ul encrypt(ul session, byte *in, ul in_bytes, byte *out, ul *out_bytes) {
    if (appends_iv && out && *out_bytes < in_bytes + 16 + LUNA_IV) return CKR_BUFFER_TOO_SMALL;
    ul result = CALL(ENCRYPT, session, in, in_bytes, out, out_bytes);
    if (appends_iv && result == 0) {
        if (out) memcpy(out + *out_bytes, own_iv, LUNA_IV);
        *out_bytes += LUNA_IV;
    }
    return result;
}

static ul decrypt_init(ul session, struct mechanism *mechanism, ul key) {
    if (is_hidden(mechanism->type)) return CKR_MECHANISM_INVALID;
    removes_oaep = IS_SMALL && mechanism->type == CKM_RSA_PKCS_OAEP && *(ul *)mechanism->parameter == CKM_SHA256;
    struct mechanism changed = removes_oaep ? (struct mechanism){CKM_RSA_X_509, NULL, 0} : *mechanism;
    struct gcm gcm;
    if (DEVICE == IGNORES_AAD && mechanism->type == CKM_AES_GCM) {
        gcm = *(struct gcm *)mechanism->parameter;
        gcm.aad_bytes = 0, changed.parameter = &gcm;
    }
    return CALL(DECRYPT_INIT, session, &changed, key);
}

static void sha256(ul session, byte *in, ul in_bytes, byte *digest) {
    struct mechanism mechanism = {CKM_SHA256, NULL, 0};
    ul bytes = HASH;
    if (CALL(DIGEST_INIT, session, &mechanism) || CALL(DIGEST, session, in, in_bytes, digest, &bytes)) abort();
}

/* XORs MGF1 of the seed into the target (RFC 8017, appendix B.2.1). */
static void unmask(ul session, const byte *seed, ul seed_bytes, byte *target, ul target_bytes) {
    byte input[RSA_BYTES_MAX + 4] = {0}, mask[HASH];
    memcpy(input, seed, seed_bytes);
    for (ul i = 0; i < target_bytes; i++) {
        input[seed_bytes + 3] = (byte)(i / HASH);
        if (i % HASH == 0) sha256(session, input, seed_bytes + 4, mask);
        target[i] ^= mask[i % HASH];
    }
}

static ul decrypt(ul session, byte *in, ul in_bytes, byte *out, ul *out_bytes) {
    ul result = CALL(DECRYPT, session, in, in_bytes, out, out_bytes);
    if (!removes_oaep || !out || result != 0) return result;
    /* RFC 8017, section 7.1.2, step 3. */
    byte *seed = out + 1, *block = seed + HASH, *end = out + *out_bytes, *at = block + HASH, of_label[HASH];
    unmask(session, block, end - block, seed, HASH);
    unmask(session, seed, HASH, block, end - block);
    sha256(session, out, 0, of_label);
    while (at < end && *at == 0) at++;
    if (out[0] != 0 || memcmp(block, of_label, HASH) || at == end || *at++ != 1) return CKR_ENCRYPTED_DATA_INVALID;
    *out_bytes = end - at;
    memmove(out, at, *out_bytes);
    return 0;
}

/* Copies the template of a new key as the device understands it. */
static ul adapt(const struct attribute *given, ul count, struct attribute *copy, int is_aes) {
    static byte yes = 1;
    struct attribute *label = NULL, *id = NULL;
    if (count > TEMPLATE_MAX) return CKR_GENERAL_ERROR;
    memcpy(copy, given, count * sizeof *copy);
    for (struct attribute *one = copy; one < copy + count; one++) {
        if (one->type == CKA_TOKEN && DEVICE == YUBIHSM && !*(byte *)one->value) return CKR_ATTRIBUTE_VALUE_INVALID;
        if (one->type == CKA_TOKEN && IS_SMALL) one->value = &yes;
        if (one->type == CKA_WRAP && DEVICE == YUBIHSM && is_aes) return CKR_ATTRIBUTE_TYPE_INVALID;
        if (one->type == CKA_MODULUS_BITS && DEVICE == TPM2 && *(ul *)one->value > 2048)
            return CKR_ATTRIBUTE_VALUE_INVALID;
        if (one->type == CKA_DECRYPT && DEVICE == TPM2 && !*(byte *)one->value) return CKR_GENERAL_ERROR;
        if (one->type == CKA_DECRYPT && DEVICE == NETHSM) one->value = &yes;
        if (one->type == CKA_LABEL) label = one;
        if (one->type == CKA_ID) id = one;
    }
    if (DEVICE == NETHSM && label && id) label->value = id->value, label->bytes = id->bytes;
    for (ul i = 0; DEVICE == NETHSM && label && !id && i < label->bytes; i++)
        if (!isalnum(((byte *)label->value)[i])) return CKR_ATTRIBUTE_VALUE_INVALID;
    return 0;
}

static ul generate_key(ul session, struct mechanism *mechanism, struct attribute *given, ul count, ul *key) {
    struct attribute copy[TEMPLATE_MAX];
    ul result = DEVICE == TPM2 ? CKR_FUNCTION_NOT_SUPPORTED : adapt(given, count, copy, 1);
    return result ? result : CALL(GENERATE_KEY, session, mechanism, copy, count, key);
}

static ul generate_key_pair(ul session, struct mechanism *mechanism, struct attribute *public, ul public_count,
                            struct attribute *private, ul private_count, ul *public_key, ul *private_key) {
    struct attribute copies[2][TEMPLATE_MAX];
    int is_private = 0;
    for (struct attribute *one = public; one < public + public_count; one++)
        is_private |= one->type == CKA_PRIVATE && *(byte *)one->value;
    if (is_private ? DEVICE == NSHIELD || DEVICE == YUBIHSM : DEVICE == CLOUDHSM) return CKR_ATTRIBUTE_VALUE_INVALID;
    ul result = adapt(public, public_count, copies[0], 0);
    if (result == 0) result = adapt(private, private_count, copies[1], 0);
    if (result != 0) return result;
    return CALL(GENERATE_KEY_PAIR, session, mechanism, copies[0], public_count, copies[1], private_count, public_key,
                private_key);
}

ul C_GetFunctionList(struct functions **found) {
    if (!list.at[GET_FUNCTION_LIST]) {
        void *module = dlopen("/usr/lib/softhsm/libsofthsm2.so", RTLD_NOW | RTLD_LOCAL);
        ul (*get)(struct functions **) = module ? (ul(*)(struct functions **))dlsym(module, "C_GetFunctionList") : NULL;
        struct functions *inner;
        if (!get || get(&inner) != 0) return CKR_GENERAL_ERROR;
        list = real = *inner;
        list.at[GET_TOKEN_INFO] = (void *)get_token_info;
        list.at[GET_MECHANISM_LIST] = (void *)get_mechanism_list;
        list.at[OPEN_SESSION] = (void *)open_session;
        list.at[LOGIN] = (void *)login;
        list.at[ENCRYPT_INIT] = (void *)encrypt_init;
        list.at[ENCRYPT] = (void *)encrypt;
        list.at[DECRYPT_INIT] = (void *)decrypt_init;
        list.at[DECRYPT] = (void *)decrypt;
        list.at[GENERATE_KEY] = (void *)generate_key;
        list.at[GENERATE_KEY_PAIR] = (void *)generate_key_pair;
        if (DEVICE != SOFTHSM) list.at[WRAP_KEY] = list.at[UNWRAP_KEY] = (void *)unsupported;
        if (IS_SMALL) list.at[VERIFY_INIT] = (void *)unsupported;
        list.at[GET_FUNCTION_LIST] = (void *)C_GetFunctionList;
    }
    *found = &list;
    return 0;
}
