#!/bin/sh
# Restarts Redis servers under Sentinel while your services keep their locks.
#
#   maintain.sh restart-all COMMAND...  restarts the replicas one at a time, and then the primary after
#                                       a failover. COMMAND gets a server's host and port as its last
#                                       arguments, and that server must come back at the same address.
#   maintain.sh step-down HOST:PORT     returns once that server is a replica, and starts a failover
#                                       if it's the primary. Use it as a preStop hook.
#   maintain.sh ready HOST:PORT         succeeds if that server is the primary, or has caught up with it.
#
#   SENTINEL                            HOST:PORT of a sentinel, or of a Service in front of them
#   MASTER_NAME                         the name under which the sentinels monitor the primary
#   REDIS_PASSWORD, SENTINEL_PASSWORD   leave one unset if those servers have no password
#   REDIS_FLAGS, SENTINEL_FLAGS         more flags for redis-cli, such as "--user admin --tls"
#   WAIT_SECONDS                        the limit of each wait, 120 by default
#
# It needs `timeout`, and redis-cli 6.2 or later. If a wait reaches its limit or COMMAND fails, the
# script exits with an error and restarts no further server. New locks pause for about two seconds
# in the failover.
#
# If the sentinels still list a server that you have removed, first run `SENTINEL RESET NAME` on one
# sentinel at a time, and wait until it has found the others again.
set -euf
: "${SENTINEL:?set it to HOST:PORT of a sentinel}" "${MASTER_NAME:?set it to the monitored name}"

fail() {
    echo "maintain.sh: $*" >&2
    exit 1
}

# cli PASSWORD FLAGS HOST:PORT COMMAND... keeps the password out of the process list.
cli() (
    unset REDISCLI_AUTH
    [ -z "$1" ] || export REDISCLI_AUTH="$1"
    flags=$2 address=$3
    shift 3
    timeout 5 redis-cli -e --raw $flags -h "${address%:*}" -p "${address##*:}" "$@"
)

sentinel() {
    cli "${SENTINEL_PASSWORD-}" "${SENTINEL_FLAGS-}" "$SENTINEL" SENTINEL "$1" "$MASTER_NAME"
}

# info HOST:PORT FIELD prints one field of INFO, and fails without it.
info() {
    cli "${REDIS_PASSWORD-}" "${REDIS_FLAGS-}" "$1" INFO | tr -d '\r' | sed -n "s/^$2://p" | grep .
}

# members MASTER|REPLICAS FLAGS prints the addresses whose flags match the pattern, and fails without any.
members() {
    sentinel "$1" | awk -v flags="$2" '
        NR % 2 { key = $0; next }
        { field[key] = $0 }
        key == "flags" && $0 ~ flags { print field["ip"] ":" field["port"] }' | grep .
}

# Fails while the primary is down or in a failover.
primary() {
    members MASTER '^master$'
}

is_replica() {
    [ "$(info "$1" role)" = slave ]
}

# Compares the runs, because the sentinels may know the server under another address.
is_primary() {
    named=$(primary) && run=$(info "$named" run_id) &&
        [ "$(info "$1" run_id)" = "$run" ] && [ "$(info "$1" role)" = master ]
}

has_caught_up() {
    named=$(primary) && history=$(info "$named" master_replid) && offset=$(info "$named" master_repl_offset) &&
        [ "$(info "$1" master_link_status)" = up ] && [ "$(info "$1" master_replid)" = "$history" ] &&
        reached=$(info "$1" slave_repl_offset) && [ "$reached" -ge "$offset" ]
}

are_ready() {
    for each; do
        has_caught_up "$each" || is_primary "$each" || { echo "$each isn't ready" >&2 && return 1; }
    done
}

# Starts a failover if the server needs one. The sentinels may promote any live replica, so all must be ready.
is_stepping_down() {
    is_replica "$1" ||
        { is_primary "$1" && live=$(members REPLICAS '^slave$') && are_ready $live && sentinel FAILOVER; }
}

has_restarted() {
    run=$(info "$1" run_id) && [ "$run" != "$2" ]
}

# wait_for DESCRIPTION CHECK... repeats the check until it succeeds.
wait_for() {
    description=$1 end=$(($(date +%s) + ${WAIT_SECONDS:-120}))
    shift
    until output=$("$@" 2>&1); do
        [ "$(date +%s)" -lt "$end" ] || fail "gave up waiting for $description${output:+: $output}"
        sleep 0.2
    done
}

# The old primary accepts writes until the sentinels make it a replica, about ten seconds after the failover.
step_down() {
    wait_for "a replica that can take over from $1" is_stepping_down "$1"
    wait_for "$1 to become a replica" is_replica "$1"
}

restart_all() {
    last=$(primary) || fail "$SENTINEL names no healthy primary for $MASTER_NAME"
    servers="$(members REPLICAS .) $last" || fail "$last has no replica"
    for server in $servers; do
        wait_for "a quorum of sentinels" sentinel CKQUORUM
        wait_for "all servers" are_ready $servers
        step_down "$server"
        wait_for "all servers" are_ready $servers
        old_run=$(info "$server" run_id)
        echo "restarting $server"
        "$@" "${server%:*}" "${server##*:}" || fail "the restart of $server failed"
        wait_for "$server to restart" has_restarted "$server" "$old_run"
    done
    wait_for "all servers" are_ready $servers
}

case ${2:+$1} in
    restart-all) shift && restart_all "$@" ;;
    step-down) step_down "$2" ;;
    ready) are_ready "$2" ;;
    *) fail "usage: maintain.sh restart-all COMMAND... | step-down HOST:PORT | ready HOST:PORT" ;;
esac
