#!/bin/sh
# `tool.sh NAME ARGUMENT...` runs a tool of the build in its pinned version, and installs it once per machine, for this
# user. With micromamba that takes seconds; compiling it takes minutes.
set -eu

name=$1
shift
case $name in
cargo-deny) version=0.19.0 ;;
cargo-nextest)
    version=0.9.132
    # Any version from this one on will do.
    found=$(cargo-nextest --version 2>/dev/null | sed -n '1s/^cargo-nextest \([0-9.]*\).*/\1/p')
    if [ -n "$found" ] && printf '%s\n%s\n' "$version" "$found" | sort --version-sort --check=quiet; then
        exec cargo-nextest "$@"
    fi
    ;;
*)
    echo "error: $0 does not know the tool '$name'" >&2
    exit 2
    ;;
esac

prefix="${XDG_CACHE_HOME:-$HOME/.cache}/keyward/$name-$version"
if [ ! -x "$prefix/bin/$name" ]; then
    echo "installing $name $version" >&2
    if ! { command -v micromamba >/dev/null &&
        micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$name=$version" >&2; }; then
        cargo install --quiet --debug --locked --root "$prefix" --version "$version" "$name"
    fi
fi
exec "$prefix/bin/$name" "$@"
