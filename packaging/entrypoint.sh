#!/bin/sh
# Starts what a container runs. Arguments and variables are those of rqlite's own image: without arguments, or with `run` or
# flags, it is a node; otherwise the first argument is the program. Flags win over variables.
set -eu

case ${1-run} in
    run) shift $(($# > 0)) ;;
    -*) ;;
    *) exec "$@" ;;
esac

# Takes from the flags what the variables below would say otherwise. A data directory can follow them.
read_flags() {
    while [ $# -gt 0 ]; do
        flag=${1#-}
        flag=${flag#-}
        case $1 in
            -*=*) value=${flag#*=} flag=${flag%%=*} ;;
            -*)
                case $flag in
                    # These have no value.
                    check-takeover | compress-snap-transport | dry-run | fk | h | hash-password | help | http-pprof | \
                        http-verify-client | node-no-verify | node-verify-client | otlp-insecure | otlp-no-verify | prove | \
                        raft-cluster-remove-shutdown | raft-non-voter | raft-remove-shutdown | raft-shutdown-stepdown | \
                        stream-fk | undo-takeover | version | write-queue-tx) ;;
                    *)
                        shift $(($# > 1))
                        value=$1
                        ;;
                esac
                ;;
            *)
                DATA_DIR=$1 has_directory=yes
                return
                ;;
        esac
        shift
        case $flag in
            http-addr) HTTP_ADDR=$value ;;
            http-adv-addr) HTTP_ADV_ADDR=$value ;;
            raft-addr) RAFT_ADDR=$value ;;
            raft-adv-addr) RAFT_ADV_ADDR=$value ;;
            node-id) NODE_ID=$value ;;
            backup | auto-backup | auto-restore | follow) BACKUP= ;;
            # These run no node, and take no data directory.
            auto-backup-test | drill | history | prune | restore-from) is_task=yes ;;
        esac
    done
}

# Prints the address under which others reach a node that listens on $1.
advertised() {
    case $1 in
        :* | 0.0.0.0:* | '[::]':*) echo "$name:${1##*:}" ;;
        *) echo "$1" ;;
    esac
}

has_directory= is_task=
read_flags "$@"
directory=${DATA_DIR:-/rqlite/file/data}
http=${HTTP_ADDR:-0.0.0.0:4001}
raft=${RAFT_ADDR:-0.0.0.0:4002}

# In Kubernetes, other pods only know the full name. Elsewhere, it can be missing.
name=$(hostname -f 2> /dev/null) || name=
case $name in
    '' | localhost*) name=$(hostname) ;;
esac

# Each new container can have another name, but the node in the directory keeps its id.
if [ -z "${NODE_ID-}" ] && ! [ -e "$directory/db.state" ]; then
    NODE_ID=$(hostname)
fi

extensions=${CUSTOM_SQLITE_EXTENSIONS_PATH-}
for key in $(echo "${SQLITE_EXTENSIONS-}" | tr , ' '); do
    if [ -e "/opt/extensions/$key" ]; then
        extensions=${extensions:+$extensions,}/opt/extensions/$key
    else
        echo "SQLITE_EXTENSIONS: this image has no $key; put its files into /opt/extensions/$key" >&2
    fi
done

[ -z "$is_task" ] || exec rqlited ${extensions:+"-extensions-path=$extensions"} "$@"

[ -n "$has_directory" ] || set -- "$@" "$directory"
[ -z "${NODE_ID-}" ] || set -- "-node-id=$NODE_ID" "$@"
[ -z "$extensions" ] || set -- "-extensions-path=$extensions" "$@"
[ -z "${BACKUP-}" ] || set -- "-backup=$BACKUP" "$@"
if [ -n "${ENABLE_FK-}" ]; then
    case $ENABLE_FK in
        0 | [Ff]* | [Nn]* | [Oo][Ff]*)
            echo "ENABLE_FK=$ENABLE_FK switches foreign keys on, like any other value; remove it to leave them off" >&2
            ;;
    esac
    set -- -fk "$@"
fi
sleep "${START_DELAY:-0}"
exec rqlited "-http-addr=$http" "-http-adv-addr=${HTTP_ADV_ADDR:-$(advertised "$http")}" \
    "-raft-addr=$raft" "-raft-adv-addr=${RAFT_ADV_ADDR:-$(advertised "$raft")}" "$@"
