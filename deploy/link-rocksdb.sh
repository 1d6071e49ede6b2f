#!/bin/sh
# Compiles RocksDB if this machine lacks it, and tells every later call of Cargo in this checkout where it is.
# `link-rocksdb.sh quick` accepts the less optimised library (see rocksdb.sh).
set -eu
cd "$(dirname "$0")/.."

config=.cargo/rocksdb.toml
if [ "${KEYWARD_ROCKSDB:-}" = build ]; then
    rm -f "$config"
    exit 0
fi

directory=$(deploy/rocksdb.sh "$@")
escaped=$(printf '%s' "$directory" | sed 's/[\\"]/\\&/g')
# The rename is atomic: a concurrent build reads a complete file.
cat >"$config.$$" <<END
# Written by \`make setup\`. Run it again if the linker cannot find the library rocksdb.
[env]
ROCKSDB_STATIC = "1"
ROCKSDB_LIB_DIR = "$escaped"
END
mv "$config.$$" "$config"
