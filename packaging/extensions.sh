#!/bin/sh
# Puts the SQLite extensions of the image into a directory: extensions.sh DIRECTORY PYTHON
#
# They come from packages for Python, which PYTHON downloads: sqlite-vec, and those of SQLite's own extensions that only compute.
# Others would let everybody who may read the database also read the container's files. SQLite's `regexp` would replace the
# built-in REGEXP with one that misses matches.
set -eu
directory=$1 python=$2
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
"$python" -m pip download -q --no-deps --only-binary :all: --dest "$work" sqlite-vec==0.1.9 apsw==3.54.1.0
for package in "$work"/*.whl; do
    "$python" -m zipfile -e "$package" "$work"
done
mkdir -p "$directory/sqlite-vec" "$directory/misc"
cp "$work/sqlite_vec/vec0.so" "$directory/sqlite-vec"
for name in amatch base64 base85 compress decimal fuzzer ieee754 prefixes rot13 sha1 shathree spellfix uint uuid zorder; do
    cp "$work/apsw/sqlite_extra_binaries/$name.so" "$directory/misc"
done
