#!/bin/bash
# Assembles the root file system of the image: image-root.sh BINARIES ROOT. It has the two binaries of the directory
# BINARIES, their libraries and the CA roots of this machine, and no shell.
set -euo pipefail
umask 022

[ $# = 2 ] || { echo "usage: $0 BINARIES ROOT" >&2; exit 2; }
binaries=$1 root=$2
mkdir -p "$root"/{usr/bin,etc/keyward,var/lib/keyward,tmp}
for program in keyward keyward-s3; do
    [ -x "$binaries/$program" ] || { echo "error: $binaries/$program does not exist: run 'make build'" >&2; exit 1; }
    strip -o "$root/usr/bin/$program" "$binaries/$program"
    chmod 755 "$root/usr/bin/$program"
    for library in $(ldd "$binaries/$program" | grep -o '/[^ ]*'); do
        install -D -m 755 "$library" "$root$library"
    done
done

# Backups to S3 need them. Debian's roots, without those that were added to this machine.
mkdir -p "$root/etc/ssl/certs"
awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
for package in ca-certificates libc6 libgcc-s1 libstdc++6; do
    notice=/usr/share/doc/$package/copyright
    [ ! -f "$notice" ] || install -D -m 644 "$notice" "$root$notice"
done
install -D -m 644 -t "$root/usr/share/doc/keyward" "$(dirname "$0")"/{copyright,../../LICENSE}

printf '%s\n' root:x:0:0::/:/sbin/nologin keyward:x:65532:65532::/var/lib/keyward:/sbin/nologin >"$root/etc/passwd"
printf '%s\n' root:x:0: keyward:x:65532: >"$root/etc/group"
printf '%s\n' 'passwd: files' 'group: files' 'hosts: files dns' >"$root/etc/nsswitch.conf"
# A tmpfs takes the mode of the directory that it covers, but not its owner.
chmod 1777 "$root/tmp" "$root/var/lib/keyward"
# Pods mount their secrets below it, and may run as any user.
chmod 755 "$root/etc/keyward"
# A new volume takes both. image.py sets the owner without root.
[ "$(id -u)" != 0 ] || chown 65532:65532 "$root"/{etc,var/lib}/keyward
