#!/bin/bash
# Builds the Debian package: deb.sh BINARIES OUT. BINARIES is the directory of keyward and keyward-s3. Needs no root.
# DEB_MAINTAINER, DEB_REVISION and SOURCE_DATE_EPOCH replace the maintainer, the revision 1 and the date.
set -euo pipefail
umask 022

[ $# = 2 ] || { echo "usage: $0 BINARIES OUT" >&2; exit 2; }
for program in keyward keyward-s3; do
    [ -x "$1/$program" ] || { echo "error: $1/$program does not exist: run 'make build'" >&2; exit 1; }
done
mkdir -p "$2"
binaries=$(realpath "$1") out=$(realpath "$2")
cd "$(dirname "$0")/../.."

keyward=$binaries/keyward
version=$("$keyward" --version | cut -d ' ' -f 2 | tr - '~')-${DEB_REVISION:-1}
architecture=$(dpkg --print-architecture)
maintainer=${DEB_MAINTAINER:-Keyward maintainers <keyward@example.org>}
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
share=$root/usr/share
doc=$share/doc/keyward
mkdir -p "$root"/{DEBIAN,usr/bin,lib/systemd/system} "$doc" \
    "$share"/{keyward,bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}

for program in keyward keyward-s3; do
    strip --remove-section=.comment -o "$root/usr/bin/$program" "$binaries/$program"
done
cp deploy/*.service deploy/*.timer "$root/lib/systemd/system"
cp -r deploy/*.toml deploy/{drills,grafana,haproxy,helm,kubernetes-plugin,nginx,prometheus,tang} "$share/keyward"
"$keyward" completions bash >"$share/bash-completion/completions/keyward"
"$keyward" completions zsh >"$share/zsh/vendor-completions/_keyward"
"$keyward" completions fish >"$share/fish/vendor_completions.d/keyward.fish"

"$keyward" manual "$share/man/man1" >/dev/null
cat >"$share/man/man1/keyward-s3.1" <<END
.TH keyward-s3 1 "" "Keyward" "Keyward manual"
.SH NAME
keyward\\-s3 \\- an S3 server that encrypts objects with Keyward
.SH DESCRIPTION
.nf
$("$binaries/keyward-s3" --help | sed 's/\\/\\e/g; s/-/\\-/g; s/^/\\\&/')
.fi
.SH SEE ALSO
keyward(1), /usr/share/doc/keyward/docs/develop/s3.md
END

cp -r README.md ARCHITECTURE.md docs deploy/package/copyright "$doc"
# The docs link to ../deploy.
ln -s ../../keyward "$doc/deploy"
cp CHANGELOG.md "$doc/changelog"
cat >"$doc/changelog.Debian" <<END
keyward ($version) stable; urgency=medium

  * See changelog.gz.

 -- $maintainer  $(date -u -R -d "@$SOURCE_DATE_EPOCH")
END
gzip -9n "$share"/man/man1/*.1 "$doc/changelog" "$doc/changelog.Debian"

# dpkg-shlibdeps needs a control file, and reads nothing from it.
mkdir "$work/debian"
touch "$work/debian/control"
libraries=$(cd "$work" && dpkg-shlibdeps -O root/usr/bin/*)
cat >"$root/DEBIAN/control" <<END
Package: keyward
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size "$root" | cut -f 1)
Depends: ${libraries#shlibs:Depends=}, adduser, procps
Recommends: ca-certificates
Suggests: haproxy | nginx, prometheus
Section: admin
Priority: optional
Description: key management service with the operations of AWS KMS
 Applications use Keyward to encrypt secrets, get data keys and sign messages,
 through AWS SDKs or gRPC. A few nodes form a Raft cluster.
 .
 This package has the server, the command line, a KMS plugin for Kubernetes,
 a Tang server, and an S3 server that encrypts with Keyward. Installing it
 starts nothing.
END
cp deploy/package/{postinst,prerm,postrm} "$root/DEBIAN"
(cd "$root" && find lib usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)
chmod -R u=rwX,go=rX "$root"
chmod 755 "$root"/usr/bin/* "$root"/DEBIAN/{postinst,prerm,postrm}

package=$out/keyward_${version}_$architecture.deb
dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
echo "$package"
