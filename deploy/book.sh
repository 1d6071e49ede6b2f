#!/bin/sh
# Builds the manual as a website with search, in target/book. Installs mdBook once per machine: with micromamba that
# takes seconds; compiling it takes minutes.
set -eu
cd "$(dirname "$0")/.."

version=0.5.2
prefix="${XDG_CACHE_HOME:-$HOME/.cache}/keyward/mdbook-$version"
if [ ! -x "$prefix/bin/mdbook" ]; then
    echo "installing mdBook $version" >&2
    if ! { command -v micromamba >/dev/null &&
        micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "mdbook=$version"; }; then
        cargo install --quiet --debug --locked --root "$prefix" --version "$version" mdbook
    fi
fi
"$prefix/bin/mdbook" build docs
echo "open $PWD/target/book/index.html in a browser"
