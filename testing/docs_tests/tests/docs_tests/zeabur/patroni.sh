# shellcheck shell=bash
# Runs two nodes of Patroni with PostgreSQL, pg1 and pg2. `settings` has the guide's variables, and `packages` Patroni's code.
: "${packages:?}" "${as_spilo:?}" "${settings:?}"
postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1)
rows=0

show_logs() { tail -n 6 pg?.log >&2; }

# start_node NUMBER: starts it as in a container, with its own processes, a copy of ca.crt, and a user who is not root.
start_node() {
    local node=$PWD/pg$1 setting name variables=()
    mkdir -p "$node"
    cp ca.crt "$node/"
    cat >"$node/patroni.yml" <<END
scope: pg
name: pg$1
restapi: {listen: "127.0.0.1:800$1", connect_address: "127.0.0.1:800$1"}
bootstrap: {dcs: {ttl: 30, loop_wait: 2, retry_timeout: 10, postgresql: {use_pg_rewind: true}}, initdb: [no-sync, data-checksums]}
postgresql:
  listen: 127.0.0.1:544$1
  connect_address: 127.0.0.1:544$1
  data_dir: $node/data
  bin_dir: $postgres
  pgpass: $node/pgpass
  parameters: {unix_socket_directories: $node, fsync: "off"}
  basebackup: {checkpoint: fast}
  pg_hba: ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust", "local all all trust"]
  authentication: {superuser: {username: postgres}, replication: {username: replicator, password: unused}}
END
    # Spilo writes its variables into the file, as strings. Patroni itself reads them with a prefix.
    if $as_spilo; then echo etcd3: >>"$node/patroni.yml"; fi
    for setting in "${settings[@]//\/etc\/keelson/$node}"; do
        name=${setting%%=*} name=${name#ETCD3_}
        case $as_spilo:$name in
            true:HOSTS) echo "  hosts: [${setting#*=}]" ;;
            true:*) echo "  ${name,,}: '${setting#*=}'" ;;
            *) variables+=("PATRONI_$setting") ;;
        esac >>"$node/patroni.yml"
    done

    # With -S, the machine's own packages for Python stay out.
    env PYTHONPATH="$packages" "${variables[@]}" unshare --map-user=postgres --map-group=postgres --ipc --pid --kill-child \
        --mount-proc /usr/bin/python3 -S -m patroni "$node/patroni.yml" >>"pg$1.log" 2>&1 &
    echo $! >"pg$1.pid"
}

# stop_node SIGNAL NUMBER
stop_node() {
    pkill "-$1" --parent "$(cat "pg$2.pid")"
    wait "$(cat "pg$2.pid")" || true
}

query() { "$postgres/psql" --host=127.0.0.1 --port="544$1" --username=postgres --no-align --tuples-only --command="$2"; }

# Sets `primary` and `replica`, if one node takes writes, and the other streams from it.
find_roles() {
    for primary in 1 2; do
        replica=$((3 - primary))
        if [ "$(query "$primary" 'select not pg_is_in_recovery(), state from pg_stat_replication')" = 't|streaming' ]; then return; fi
    done
    show_logs
    sleep 1
    return 1
}

has_all_rows() { [ "$(query "$replica" 'select count(*) from rows')" = $rows ]; }

# Waits for both nodes, and for a new row to reach the replica.
write_row() {
    eventually find_roles
    query "$primary" 'create table if not exists rows (); insert into rows default values'
    rows=$((rows + 1))
    eventually has_all_rows
}

start_database() {
    start_node 1
    start_node 2
    write_row
    eventually prints /service/pg/leader list_keys
}

restart_database() {
    local number
    for number in "$replica" "$primary"; do
        stop_node TERM "$number"
        start_node "$number"
        write_row
    done
}

# Kills the primary. The replica takes over, and the old primary returns as a replica.
fail_over() {
    local killed=$primary
    stop_node KILL "$killed"
    eventually prints promoted query "$replica" "select 'promoted' where not pg_is_in_recovery()"
    start_node "$killed"
    write_row
    [ "$replica" = "$killed" ]
}

member_of_primary() { grep -o 'etcd server https://etcd[0-9]' "pg$primary.log" | tail -n 1 | cut -d/ -f3; }

renewals() { grep -c 'INFO: .*the leader with the lock' "pg$primary.log"; }

has_renewed_since() { [ "$(renewals)" -gt $(($1 + 1)) ]; }

# primary_stays COMMAND...: runs the command. The same PostgreSQL process stays the primary, and Patroni renews its lock afterwards.
primary_stays() {
    local identity='select inet_server_port(), pg_postmaster_start_time()' before
    before=$(query "$primary" "$identity")
    "$@"
    eventually has_renewed_since "$(renewals)"
    write_row
    [ "$(query "$primary" "$identity")" = "$before" ] || { grep -B 8 -i demot pg?.log | tail -n 25 >&2 && false; }
}
