#!/bin/bash
# Compiles RocksDB once per machine. Prints the directory of librocksdb.a, for ROCKSDB_LIB_DIR.
#
# Cargo compiles RocksDB again for every profile, clone and tool. That takes about an hour of CPU time, because each of
# the 343 files parses the same headers. This script compiles only the files that Keyward links, as a few large units.
# The library stays in the user's cache, in one directory for each version of librocksdb-sys.
# `rocksdb.sh quick` is for demos and tests: it optimises less, unless the machine already has the optimised library.
# The script is optional: with KEYWARD_ROCKSDB=build, Cargo compiles RocksDB.
set -euo pipefail

# The parts of RocksDB that Keyward does not call. If the linker misses a symbol of RocksDB, remove its part here.
unused='^tools/|^test_util/(testutil|transaction_test_util)|^utilities/(agg_merge|backup|blob_db|cache_dump_load'
unused+='|convenience|debug|env_mirror|fault_injection|leveldb_options|memory/|option_change_migration|options/'
unused+='|persistent_cache|secondary_index|simulator_cache|sorted_run_builder|types_util'
unused+='|transactions/(lock/|optimistic|pessimistic|transaction_|write_))'

root=$(cd "$(dirname "$0")/.." && pwd)
version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p;}' "$root/Cargo.lock")
target=$(rustc -vV | sed -n 's/^host: //p')
dir="${XDG_CACHE_HOME:-$HOME/.cache}/keyward/librocksdb-sys-$version-$target-$(cksum <<<"$unused" | cut -d ' ' -f 1)"
level=(-O1)
if [ "${1:-}" = quick ] && [ ! -f "$dir/librocksdb.a" ]; then
    # -Og takes two thirds of the time of -O1. -O0 takes longer, because it emits every inline function.
    # xxHash forces inlining that -Og cannot do.
    level=(-Og -DXXH_NO_INLINE_HINTS=1)
    dir+=-quick
fi

if [ -f "$dir/librocksdb.a" ]; then
    echo "$dir"
    exit 0
fi

cargo fetch --quiet --locked --manifest-path "$root/Cargo.toml" >&2
crate=$(find "${CARGO_HOME:-$HOME/.cargo}/registry/src" -maxdepth 2 -type d -name "librocksdb-sys-$version" | head -n 1)
[ -n "$crate" ] || { echo "Cargo's registry has no sources of librocksdb-sys $version: run 'cargo fetch'" >&2; exit 1; }

work="$dir/build.$$"
mkdir -p "$work"
trap 'rm -rf "$work"' EXIT
cd "$work"

# The defines are those of the crate's build.rs for Linux. -w hides warnings in RocksDB's sources.
# Compiling with -O1 takes three quarters of the time of -O2. The speed of RocksDB matters little: Keyward serves calls
# from memory, and RocksDB mostly waits for disks.
flags=("${level[@]}" -std=c++20 -fPIC -ffunction-sections -fdata-sections -w
    -I "$crate/rocksdb/include" -I "$crate/rocksdb" -I "$crate" -DNDEBUG=1
    -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SUPPORT_THREAD_LOCAL
    -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT
    -DROCKSDB_RANGESYNC_PRESENT -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION)
grep -Ev "$unused" "$crate/rocksdb_lib_sources.txt" |
    sed '/^[[:space:]]*$/d; /util\/build_version.cc/d; s|.*|#include "rocksdb/&"|' |
    split --lines 51 --numeric-suffixes --additional-suffix .cc - unit_
cp "$crate/build_version.cc" .

units=$(find . -name '*.cc' | wc -l)
echo "compiling RocksDB once for this machine: $units units, a few minutes on two cores" >&2
find . -name '*.cc' -print0 | sort -z |
    xargs -0 -P "$(nproc)" -I{} sh -c 'unit=$1; shift; "$@" -c "$unit" -o "$unit.o" && echo "  compiled $unit" >&2' sh {} "${CXX:-g++}" "${flags[@]}"
ar crs librocksdb.a ./*.o
# The rename is atomic: a concurrent build finds either the complete library or none.
mv librocksdb.a "$dir/librocksdb.a"
echo "$dir"
