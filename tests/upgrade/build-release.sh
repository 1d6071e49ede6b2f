#!/bin/sh
# Builds the binaries of a released commit from this repository's history, once per machine, and prints their directory.
#   tests/upgrade/build-release.sh f130d28e
#   tests/upgrade/build-release.sh f130d28e release    # optimised, for benchmarks
set -eu
cd "$(dirname "$0")/../.."

commit=${1:?usage: build-release.sh COMMIT}
releases="${XDG_CACHE_HOME:-$HOME/.cache}/keyward/releases"
profile=${2:-quick}
binaries="$releases/$commit${2:+-$2-lto-${CARGO_PROFILE_RELEASE_LTO:-false}}"
mkdir -p "$releases"
exec 9>"$releases/lock"
flock 9

if [ ! -d "$binaries" ]; then
    if ! git cat-file -e "$commit^{commit}"; then
        echo "this clone lacks the commit $commit; run git fetch --unshallow" >&2
        exit 1
    fi
    echo "building Keyward at $commit; this takes some minutes, once" >&2
    rocksdb=$(deploy/rocksdb.sh quick)
    # All releases share one target directory, and so most of their libraries.
    rm -rf "$releases/source" "$binaries.new"
    mkdir "$releases/source" "$binaries.new"
    git archive "$commit" | tar --extract --touch --directory "$releases/source"
    # The release needs no toolchain of its own.
    cp rust-toolchain.toml "$releases/source"
    cd "$releases/source"
    {
        printf '[profile.quick]\ninherits = "dev"\nopt-level = 0\ndebug = false\nincremental = false\n'
        printf '[profile.quick.package]\n"*".opt-level = 0\n'
        for slow in argon2 base2histogram blake2 crypto-bigint elliptic-curve p384 primefield primeorder; do
            printf '%s.opt-level = 2\n' "$slow"
        done
    } >>Cargo.toml
    for name in keyward keyward-s3; do
        # Nobody can act on a warning about released code.
        CARGO_BUILD_WARNINGS=allow ROCKSDB_STATIC=1 ROCKSDB_LIB_DIR=$rocksdb \
            cargo build --quiet --locked --workspace --profile "$profile" --target-dir ../target --bin "$name" 9>&-
        strip -o "$binaries.new/$name" "../target/$profile/$name"
    done
    mv "$binaries.new" "$binaries"
fi
echo "$binaries"
