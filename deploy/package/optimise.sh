#!/bin/bash
# Profile-guided optimisation (docs/decisions/0035-link-time-optimisation.md).
#   optimise.sh setup        gets llvm-profdata from rustup, unless LLVM_PROFDATA names another, and checks it
#   optimise.sh build        builds keyward and keyward-s3, in target/pgo/bin
#   optimise.sh test ARG...  runs `cargo test` on the same libraries
set -euo pipefail
cd "$(dirname "$0")/../.."

dir=$PWD/target/pgo
profile=$dir/keyward.profdata
# With --target, the flags do not reach build scripts and macros.
host=$(rustc -vV | sed -n 's/^host: //p')
options=(--locked --release --target "$host" --target-dir "$dir")
built=$dir/$host/release
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}

llvm_of() {
    "$@" 2>/dev/null | sed -n 's/.*LLVM version:\{0,1\} \([0-9]*\).*/\1/p' || true
}

# The format of a profile is that of the compiler's LLVM.
setup() {
    [ -n "${LLVM_PROFDATA:-}" ] || [ -x "$profdata" ] || rustup component add llvm-tools || true
    local needed found
    needed=$(llvm_of rustc -vV) found=$(llvm_of "$profdata" --version)
    if [ "$found" != "$needed" ]; then
        echo "error: profile-guided optimisation needs llvm-profdata of LLVM $needed, and $profdata is ${found:+of LLVM }${found:-missing}:" \
            "run 'rustup component add llvm-tools', name another with LLVM_PROFDATA, or build with PGO=false" >&2
        exit 1
    fi
}

# An unchanged file keeps its time, so that nothing is trained or built again.
update() {
    cmp --silent "$1" "$2" || install -D "$1" "$2"
}

instrument() {
    # A call runs none of these crates, so they need no profile, and compile fastest without optimisation.
    local crate plain=()
    for crate in keyward keyward-{backup,commands,dev,drill,host,ui}; do
        plain+=(--config "profile.release.package.$crate.opt-level=0")
    done
    RUSTFLAGS="${RUSTFLAGS:-} -Cprofile-generate" cargo build "${options[@]}" --workspace --bin keyward "${plain[@]}"
    update "$built/keyward" "$dir/instrumented/keyward"
}

train() {
    rm -rf "$dir/counts"
    LLVM_PROFILE_FILE="$dir/counts/%m.profraw" python3 -B deploy/package/train.py "$dir/instrumented/keyward"
    # --sparse omits the functions that never ran. Otherwise they would be optimised for size.
    "$profdata" merge --sparse --output "$profile.new" "$dir/counts"
    mv "$profile.new" "$profile"
}

with_profile() {
    RUSTFLAGS="${RUSTFLAGS:-} -Cprofile-use=$profile" cargo "$1" "${options[@]}" "${@:2}"
}

case ${1:-} in
setup)
    setup
    ;;
build)
    instrument
    [ "$profile" -nt "$dir/instrumented/keyward" ] || train
    with_profile build --workspace --bin keyward --bin keyward-s3
    for program in keyward keyward-s3; do
        update "$built/$program" "$dir/bin/$program"
    done
    ;;
test)
    with_profile "$@"
    ;;
*)
    echo "usage: $0 setup | build | test ARG..." >&2
    exit 2
    ;;
esac
