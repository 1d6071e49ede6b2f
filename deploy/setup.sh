#!/bin/sh
# Installs missing Debian packages. `setup.sh build` installs those that a build needs, `setup.sh test` also those that
# `make test` needs, and `setup.sh long` adds those of the other tests.
# `setup.sh s3` adds only the clients of the S3 demo and benchmark, `setup.sh lint` the linters.
# `setup.sh package` adds the tools that build the package and the image, `setup.sh containers` also those that run them.
# `setup.sh storage DIRECTORY` installs nothing: it unpacks Swift, Barbican and Ceph there, so none of their services starts.
# `setup.sh node` installs nothing either, since Debian's Node.js is too old: it checks the version.
set -eu

require() { # require NAME VERSION FOUND ADVICE
    if ! printf '%s\n%s\n' "$2" "$3" | sort --version-sort --check=quiet; then
        echo "error: this needs $1 $2 or later, and found ${3:-none}: $4" >&2
        exit 1
    fi
}

if [ "${1:-build}" = node ]; then
    require Node.js 26 "$(node --version 2>/dev/null | tr -d v)" "install it from https://nodejs.org"
    exit 0
fi
require Rust 1.100 "$(rustc --version | cut -d ' ' -f 2)" "install it with https://rustup.rs"

if [ "${1:-build}" = storage ]; then
    [ ! -e "$2/ready" ] || exit 0
    packages="python3-swift python3-barbican python3-pykmip radosgw ceph-base ceph-common ceph-mon ceph-osd"
    mkdir -p "$2/archives"
    cd "$2/archives"
    if [ "$(id -u)" = 0 ]; then apt-get update -qq; else sudo apt-get update -qq; fi
    # shellcheck disable=SC2086
    plan=$(apt-get install --simulate --no-install-recommends $packages)
    # shellcheck disable=SC2046,SC2086
    apt-get download -qq $packages $(echo "$plan" | awk '$1 == "Inst" { print $2 }')
    for archive in *.deb; do dpkg -x "$archive" ..; done
    cd ..
    rm -r archives
    touch ready
    exit 0
fi

missing=""
need() { # need PACKAGE COMMAND...: PACKAGE is missing if COMMAND fails
    package=$1
    shift
    "$@" >/dev/null 2>&1 || missing="$missing $package"
}
# libclang-cpp is a different library, which other packages install.
has_libclang() { ls /usr/lib/llvm-*/lib/libclang*.so* /usr/lib/*/libclang*.so* 2>/dev/null | grep -qv libclang-cpp; }
has_faketime() { ls /usr/lib/*/faketime/libfaketime.so.1 2>/dev/null | grep -q .; }

# RocksDB and its bindings.
need g++ g++ --version
need make make --version
need libclang-dev has_libclang
need ca-certificates test -d /etc/ssl/certs
if [ "${1:-build}" != build ]; then
    # Clients in Python.
    need python3-venv python3 -c 'import venv, ensurepip'
    need curl curl --version
fi
if [ "${1:-build}" = package ] || [ "${1:-build}" = containers ]; then
    need binutils strip --version
    need dpkg-dev dpkg-shlibdeps --version
    need ca-certificates test -d /usr/share/ca-certificates/mozilla
fi
if [ "${1:-build}" = containers ]; then
    for tool in buildah lintian mmdebstrap runc skopeo umoci; do
        need $tool command -v $tool
    done
    need systemd-container command -v systemd-nspawn
    # The PKCS#11 module of a TPM, and a resource manager between it and swtpm.
    need libtpm2-pkcs11-1 sh -c 'ls /usr/lib/*/libtpm2_pkcs11.so.1'
    need tpm2-abrmd test -x /usr/sbin/tpm2-abrmd
    need libtss2-tcti-tabrmd0 sh -c 'ls /usr/lib/*/libtss2-tcti-tabrmd.so.0'
    need dbus-daemon command -v dbus-daemon
    need libtss2-tcti-swtpm0 sh -c 'ls /usr/lib/*/libtss2-tcti-swtpm.so.0'
    need iproute2 command -v ip
    need procps command -v pgrep
    need nginx test -x /usr/sbin/nginx
    need libnginx-mod-stream test -f /usr/lib/nginx/modules/ngx_stream_module.so
fi
if [ "${1:-build}" = lint ]; then
    need git git --version
    need shellcheck shellcheck --version
fi
if [ "${1:-build}" = test ]; then
    # A PKCS#11 token in software, and a tool that inspects it.
    need softhsm2 softhsm2-util --version
    need opensc command -v pkcs11-tool
    # A TPM in software, and tools that inspect it.
    need swtpm command -v swtpm
    need tpm2-tools command -v tpm2_pcrextend
    # Wrong clocks.
    need libfaketime has_faketime
    # Checks signatures and certificates independently.
    need openssl openssl version
    # Finds processes that a test has left behind.
    need procps command -v pgrep
    # Counts instructions.
    need valgrind command -v valgrind
    # Lists the files of the checkout.
    need git git --version
fi
if [ "${1:-build}" = long ]; then
    # Network namespaces.
    need iproute2 command -v ip
    # The commands in the manual.
    need jq jq --version
    need xxd command -v xxd
    # The configurations in deploy/.
    need haproxy test -x /usr/sbin/haproxy
    need prometheus command -v promtool
    # Volumes that unlock with Tang, and the server whose keys are imported. This package starts none.
    need clevis-luks command -v clevis-luks-bind
    need cryptsetup-bin sh -c 'PATH=$PATH:/usr/sbin:/sbin command -v cryptsetup'
    need tang-common test -x /usr/libexec/tangd
    # .ci/run copies the sources.
    need rsync command -v rsync
    # Opens the report of a drill.
    need chromium command -v chromium
fi

[ -n "$missing" ] || exit 0
echo "installing:$missing"
if ! command -v apt-get >/dev/null 2>&1; then
    echo "this is not Debian: install the equivalents of:$missing" >&2
    exit 1
fi
sudo=""
[ "$(id -u)" = 0 ] || sudo="sudo"
$sudo apt-get update -qq
# shellcheck disable=SC2086
DEBIAN_FRONTEND=noninteractive $sudo apt-get install -y -qq --no-install-recommends $missing
# Debian starts the servers that it installs. The tests start their own, on loopback.
for package in $missing; do
    case $package in
    haproxy | nginx | prometheus) [ ! -d /run/systemd/system ] || $sudo systemctl disable --now "$package" ;;
    esac
done
