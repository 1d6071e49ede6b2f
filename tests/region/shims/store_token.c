/* A PKCS#11 module around another one, for tests of custom key stores. It counts the calls to one
 * token, and injects faults into them. All processes share the counters and the fault through a
 * mapped file. Compile with -DCONTROL='"that file"' and -DINNER='"the other module"'.
 *
 * A function list (PKCS #11 v2.40, section 3.6) is a version of two bytes, followed by function
 * pointers in the order of the standard. No function has more than eight arguments, and each is a
 * pointer or an unsigned long. So one signature fits all. */
#include <dlfcn.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <unistd.h>

typedef unsigned long ul;
typedef ul (*call)(ul, ul, ul, ul, ul, ul, ul, ul);
struct functions { unsigned char version[2]; call at[68]; };
struct attribute { ul type; unsigned char *value; ul bytes; };

enum {
    INITIALIZE = 0, TOKEN_INFO = 6, MECHANISMS = 7, MECHANISM_INFO = 8, OPEN = 12, CLOSE = 13,
    CLOSE_ALL = 14, SESSION_INFO = 15, LOGIN = 18, LOGOUT = 19, DESTROY = 22, ATTRIBUTES = 24,
    FIND_INIT = 26, ENCRYPT_INIT = 29, ENCRYPT = 30, DECRYPT_INIT = 33, DECRYPT = 34,
    SIGN_INIT = 42, SIGN = 43, GENERATE = 58, GENERATE_PAIR = 59, RANDOM = 64,
};
enum {
    CKR_GENERAL_ERROR = 5, CKR_DEVICE_REMOVED = 0x32, CKR_MECHANISM_INVALID = 0x70,
    CKR_OBJECT_HANDLE_INVALID = 0x82, CKR_PIN_LOCKED = 0xa4, CKR_TOKEN_NOT_PRESENT = 0xe0,
    CKR_DEVICE_ERROR = 0x30, CKA_EXTRACTABLE = 0x162,
};
/* tests/clients/hsm_support.py has the same two lists. */
enum {
    NONE,
    PULLED,
    HANGS,                /* until the fault changes */
    HANGS_FOREVER,        /* in C_EncryptInit; other calls work */
    HANGS_AFTER_GENERATE, /* the key exists, but its caller does not learn that */
    WRONG_ANSWERS,
    EXTRACTABLE_KEYS,     /* the token ignores CKA_EXTRACTABLE in a template */
    NO_KEY_PAIRS,
    REUSED_HANDLES,       /* the handle of a deleted key names the key that was used last */
    LOCKED,
    BROKEN_LOGIN,
    ONE_DEVICE_ERROR,     /* in the next C_Decrypt */
    SOME_DEVICE_ERRORS,   /* in every tenth C_EncryptInit, and every second C_GenerateRandom */
    SLOW_START,           /* C_Initialize takes longer than any other call may */
    LONG_DECRYPTS_FAIL,   /* a device error for more than 1,000 bytes, so the tests of a key pass */
    SOME_SESSIONS_END,    /* in every tenth C_EncryptInit */
    ONE_GENERAL_ERROR,    /* in the next C_Decrypt, as SoftHSM returns it for a wrong tag */
};
static struct {
    atomic_ulong slot, fault, pulls;
    atomic_ulong initializations, logins, encryptions, decryptions, signatures, random_bytes, hanging;
} *control;

static struct functions list, real;
static atomic_ulong pulls_seen, last_key, starts_seen, randoms_seen;

static ul call_real(int function, ul *a) {
    return real.at[function](a[0], a[1], a[2], a[3], a[4], a[5], a[6], a[7]);
}

static int takes_slot(int function) { return function <= OPEN; }

static int is_for_the_token(int function, ul first) {
    if (takes_slot(function)) return first == control->slot;
    ul info[4];
    return call_real(SESSION_INFO, (ul[8]){first, (ul)info}) == 0 && info[0] == control->slot;
}

static void hang_during(ul fault) {
    if (control->fault != fault) return;
    control->hanging++;
    while (fault == HANGS_FOREVER || control->fault == fault) usleep(50 * 1000);
    control->hanging--;
}

static ul filter(int function, ul *a) {
    if (function == INITIALIZE) {
        control->initializations++;
        if (control->fault == SLOW_START) sleep(35);
        return call_real(function, a);
    }
    /* A token that was pulled has lost its sessions, even if no call has noticed. */
    ul pulls = control->pulls;
    if (pulls_seen != pulls && atomic_exchange(&pulls_seen, pulls) != pulls)
        call_real(CLOSE_ALL, (ul[8]){control->slot});
    if (control->fault != NONE || function == LOGIN)
        if (!is_for_the_token(function, a[0])) return call_real(function, a);

    hang_during(HANGS);
    if (function == ENCRYPT_INIT) hang_during(HANGS_FOREVER);
    ul fault = control->fault;
    int generates = function == GENERATE || function == GENERATE_PAIR;
    if (fault == PULLED) return takes_slot(function) ? CKR_TOKEN_NOT_PRESENT : CKR_DEVICE_REMOVED;
    if (fault == NO_KEY_PAIRS && function == GENERATE_PAIR) return CKR_MECHANISM_INVALID;
    if (fault == SOME_DEVICE_ERRORS && function == ENCRYPT_INIT && ++starts_seen % 10 == 0) return CKR_DEVICE_ERROR;
    if (fault == SOME_DEVICE_ERRORS && function == RANDOM && ++randoms_seen % 2 == 0) return CKR_DEVICE_ERROR;
    if (fault == SOME_SESSIONS_END && function == ENCRYPT_INIT && ++starts_seen % 10 == 0) call_real(CLOSE, a);
    if (function == LOGIN) control->logins++;
    if (fault == LOCKED && function == LOGIN) return CKR_PIN_LOCKED;
    if (fault == BROKEN_LOGIN && function == LOGIN) return CKR_GENERAL_ERROR;
    if (fault == EXTRACTABLE_KEYS && generates) {
        int at = function == GENERATE ? 2 : 4;
        for (struct attribute *one = (void *)a[at], *end = one + a[at + 1]; one < end; one++)
            if (one->type == CKA_EXTRACTABLE) one->value = (unsigned char *)"\1";
    }

    ul result = call_real(function, a);

    int starts = function == ENCRYPT_INIT || function == DECRYPT_INIT || function == SIGN_INIT;
    if (fault == REUSED_HANDLES && starts && result == 0) last_key = a[2];
    if (fault == REUSED_HANDLES && (starts || function == ATTRIBUTES)
        && result == CKR_OBJECT_HANDLE_INVALID) {
        a[starts ? 2 : 1] = last_key;
        result = call_real(function, a);
    }
    if (generates) hang_during(HANGS_AFTER_GENERATE);
    if (function == RANDOM) control->random_bytes += a[2];
    /* Without a buffer, the call only asks for the length. */
    if ((function == ENCRYPT || function == DECRYPT || function == SIGN) && a[3] && result == 0) {
        if ((fault == ONE_DEVICE_ERROR || fault == ONE_GENERAL_ERROR) && function == DECRYPT) {
            control->fault = NONE;
            return fault == ONE_DEVICE_ERROR ? CKR_DEVICE_ERROR : CKR_GENERAL_ERROR;
        }
        if (fault == LONG_DECRYPTS_FAIL && function == DECRYPT && a[2] > 1000) return CKR_DEVICE_ERROR;
        if (function == ENCRYPT) control->encryptions++;
        if (function == DECRYPT) control->decryptions++;
        if (function == SIGN) control->signatures++;
        if (fault == WRONG_ANSWERS) ((unsigned char *)a[3])[*(ul *)a[4] / 2] ^= 1;
    }
    return result;
}

#define FILTERED(X)                                                                               \
    X(INITIALIZE) X(TOKEN_INFO) X(MECHANISMS) X(MECHANISM_INFO) X(OPEN) X(CLOSE) X(SESSION_INFO)  \
    X(LOGIN) X(LOGOUT) X(DESTROY) X(ATTRIBUTES) X(FIND_INIT) X(ENCRYPT_INIT) X(ENCRYPT)           \
    X(DECRYPT_INIT) X(DECRYPT) X(SIGN_INIT) X(SIGN) X(GENERATE) X(GENERATE_PAIR) X(RANDOM)
#define DEFINE(F)                                                                                 \
    static ul filter_##F(ul a, ul b, ul c, ul d, ul e, ul f, ul g, ul h) {                        \
        return filter(F, (ul[]){a, b, c, d, e, f, g, h});                                         \
    }
#define INSTALL(F) list.at[F] = filter_##F;
FILTERED(DEFINE)

ul C_GetFunctionList(struct functions **found) {
    if (!control) {
        void *module = dlopen(INNER, RTLD_NOW | RTLD_LOCAL);
        ul (*get)(struct functions **) = module ? dlsym(module, "C_GetFunctionList") : 0;
        struct functions *inner;
        int file = open(CONTROL, O_RDWR | O_CLOEXEC);
        void *mapped = mmap(0, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
        close(file);
        if (mapped == MAP_FAILED || !get || get(&inner) != 0) return CKR_GENERAL_ERROR;
        control = mapped;
        pulls_seen = control->pulls;
        list = real = *inner;
        FILTERED(INSTALL)
    }
    *found = &list;
    return 0;
}
