# The beginning of each page's script: what the hidden commands of the pages can use. Its ports are replaced like those
# of the pages.
#
# RQLITED and RQLITE are the programs, ROOT is the project's directory, TESTS the program of these tests, and USER_HOME
# has what Go has downloaded and compiled before.
set -euo pipefail
unset RQLITE_HOST RQLITE_USER RQLITE_PASSWORD

# Ends what a failed script leaves running, and shows the logs of its nodes.
trap 'kill -9 $(jobs -p) 2> /dev/null || true; tail -n 30 "$HOME"/*.log >&2 || true' EXIT

# The pages rely on the default ports. The last of repeated flags counts, so a page can still name others.
mkdir bin
cat > bin/rqlited << 'END'
#!/bin/sh
exec "$RQLITED" -http-addr localhost:4001 -raft-addr localhost:4002 "$@"
END
cat > bin/rqlite << 'END'
#!/bin/sh
exec "$RQLITE" -H localhost -p 4001 "$@"
END
chmod +x bin/*
PATH=$PWD/bin:$PATH
export HTTP_PORT=4001

# Waits until the URL answers 200.
await() { curl -sf --retry 90 --retry-connrefused --retry-delay 1 -o /dev/null "$1"; }

# Waits until the nodes with these HTTP ports have caught up with their leader.
synced() {
    local port
    for port; do await "localhost:$port/readyz?sync"; done
}

# Starts a node with these arguments, and waits until it is ready. `node` is its process, and `node.log` its log.
start() {
    local address=localhost:4001
    if [[ "$*" =~ -http-addr\ ([^ ]+) ]]; then address=${BASH_REMATCH[1]}; fi
    rqlited "$@" 2>> node.log &
    node=$!
    await "$address/readyz"
}

# Stops these processes, which have to exit with 0.
stop() {
    local process
    for process; do kill "$process"; done
    for process; do wait "$process"; done
}

# Kills these processes.
crash() {
    kill -9 "$@"
    wait "$@" 2> /dev/null || true
}

# Prints a field of the newest write that `/db/log` finds with these parameters.
of_write() { curl -s "localhost:4001/db/log?limit=1&$2" | grep -o "\"$1\":[^,]*" | cut -d: -f2 | tr -d '"'; }

run_python() { "$ROOT/target/python/bin/python" example.py; }

run_js() {
    ln -sfn "$ROOT/target/clients/js/node_modules" node_modules
    node example.mjs
}

run_go() {
    local client=gorqlite
    if grep -q libsql main.go; then client=libsql; fi
    cp "$ROOT/fixtures/clients/$client"/go.* .
    HOME=$USER_HOME go run .
}

run_java() { java Example.java; }

# The example in Rust is compiled with the tests, with the default port.
run_rust() {
    sed "s/:$HTTP_PORT/:$((4000 + 1))/" example.rs | diff - "$ROOT/fixtures/clients/transfer.rs"
    OUTPUT=$PWD/output "$TESTS" --exact transfer::run --ignored > /dev/null
    cat output
}
