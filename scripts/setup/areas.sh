# shellcheck shell=bash disable=SC2034 # scripts/test reads the variables
# The packages and tests of the core, of the rest and of each area. Sourced by scripts/test.

CORE_PACKAGES=(ratified-protocol ratified-core ratified-cluster ratified-coordinator ratified-cli ratified-etcd-model
  ratified-runtime ratified-files ratified-topic ratified-topic-core ratified ratified-postgres ratified-postgres-connect
  ratified-tests quickstart)

# The tests that a plain `scripts/test` runs, as a nextest filter.
CORE_TESTS='(
    package(/^(ratified(-(protocol|core|cluster|coordinator|cli|runtime|files|topic|postgres|postgres-connect))?|quickstart)$/)
    | (package(ratified-tests) & (binary(module_order) | binary(wire) | binary(retries) | test(/^retry_faults::/)))
    | (package(ratified-crash) & test(/^main_points::(files::|postgres::(direct|prepared|ledger)$)/))
    | (package(ratified-crash) & test(/^diskless::(files::jobs_and_own_loops|postgres::direct_commits)/))
  )
  - (package(ratified-postgres) & binary(cdc))
  - (package(ratified-coordinator) & binary(server) & test(/^cluster::/))
  - test(/etcd|nats::|postgres18/)'

# The tests of the core that need no root, no PostgreSQL and no strace.
QUICK_TESTS="($CORE_TESTS) - package(ratified-postgres) - test(/postgres::|full_disk|another_file_system|while_the_store_is_loaded|each_system_call|curl_commands/)"

# Cargo's arguments for the two builds of CI. tests/features explains why there are two. Each has its own kill matrix.
CORE=("${CORE_PACKAGES[@]/#/--package=}" --package=ratified-crash --package=ratified-features
  --features=ratified/topic --features=ratified-crash/postgres --locked)
CONNECTOR_FEATURES=(ratified-features/connectors ratified-crash/connectors ingest/parquet ingest/s3 outbox/nats)
EVERYTHING=(--workspace "${CONNECTOR_FEATURES[@]/#/--features=}" --locked)
BENCHMARKS=(ratified-bench ratified-compare ratified-loads)
WORKSPACE=("${EVERYTHING[@]}" "${BENCHMARKS[@]/#/--exclude=}")
# CI only lints the demos that repeat the kill matrix. Their areas and `scripts/test long` run them.
LINTED_ONLY=(orders timely-sink relay kafka-relay pulsar-relay)
TESTED=("${WORKSPACE[@]}" "${LINTED_ONLY[@]/#/--exclude=}")
REST=("${TESTED[@]}" "${CORE_PACKAGES[@]/#/--exclude=}")

AREAS=(driver files postgres cdc sqlx kafka pulsar object-store delta iceberg topics coordinator processes simulation
  compat examples values harness manual)

# Sets:
#   PACKAGES  the packages whose tests and lints run
#   ONLY      a nextest filter, if another area has some of their tests
#   KILLS     a pattern for the tests of the kill matrix that run too
#   FEATURES  features to enable, as PACKAGE/FEATURE
#   IS_CORE   whether it shares the dependencies of the core's build, or else those of the rest
#   PROGRAMS  other packages whose programs the tests start
#   NEEDS     the need_* functions of install.sh
#   HAS_DOCTESTS
select_area() {
  ONLY='all()' KILLS='' FEATURES=() IS_CORE=false PROGRAMS=() NEEDS=() HAS_DOCTESTS=true
  case "$1" in
    driver)
      PACKAGES=(ratified-runtime ratified)
      FEATURES=(ratified/topic) IS_CORE=true
      ;;
    files)
      PACKAGES=(ratified-files ingest earthquakes)
      KILLS='files|columnar' FEATURES=(ingest/parquet ingest/s3 ratified-crash/parquet) NEEDS=(servers)
      ;;
    postgres)
      PACKAGES=(ratified-postgres ratified-postgres-connect csv-to-postgres)
      ONLY='not binary(cdc)'
      KILLS=postgres FEATURES=(ratified-crash/postgres) IS_CORE=true NEEDS=(postgres18)
      ;;
    cdc)
      PACKAGES=(ratified-postgres pg-mirror)
      ONLY='not binary(postgres) | package(pg-mirror)'
      KILLS=mirror FEATURES=(ratified-crash/postgres) IS_CORE=true NEEDS=(postgres18)
      ;;
    sqlx) PACKAGES=(ratified-sqlx service diesel-driver) KILLS=sqlx FEATURES=(ratified-crash/sqlx) NEEDS=(native mariadb kafka) ;;
    kafka)
      PACKAGES=(ratified-avro ratified-kafka kafka-relay)
      KILLS=kafka FEATURES=(ratified-crash/kafka) NEEDS=(native servers kafka)
      ;;
    pulsar) PACKAGES=(ratified-pulsar pulsar-relay) KILLS=pulsar FEATURES=(ratified-crash/pulsar) NEEDS=(pulsar) ;;
    object-store)
      PACKAGES=(ratified-object-store)
      KILLS='objects|s3|columnar' FEATURES=(ratified-crash/parquet) NEEDS=(servers)
      ;;
    delta) PACKAGES=(ratified-lake ratified-delta) KILLS=delta FEATURES=(ratified-crash/delta) NEEDS=(servers) ;;
    iceberg) PACKAGES=(ratified-lake ratified-iceberg) KILLS=iceberg FEATURES=(ratified-crash/iceberg) NEEDS=(servers iceberg) ;;
    topics)
      PACKAGES=(ratified-topic-core ratified-topic relay)
      KILLS='^topics|main_points::topic' FEATURES=(relay/nats ratified-crash/topics) IS_CORE=true NEEDS=(servers)
      ;;
    coordinator)
      PACKAGES=(ratified-protocol ratified-core ratified-cluster ratified-coordinator ratifyd-migrate ratified-cli
        ratified-etcd-model)
      NEEDS=(etcd faults)
      ;;
    processes) PACKAGES=(ratified-tests) IS_CORE=true PROGRAMS=(ratified-coordinator ratified-cli) NEEDS=(etcd faults axe) ;;
    simulation) PACKAGES=(ratified-simulation ratified-network ratified-fuzz-targets) ;;
    compat)
      PACKAGES=(ratified-compat)
      PROGRAMS=(ratified-coordinator ingest) FEATURES=(ingest/parquet ingest/s3) NEEDS=(native etcd mariadb servers kafka iceberg pulsar)
      ;;
    examples)
      PACKAGES=(quickstart mini-flink orders outbox sqlite-sink timely-sink kafka-to-lake)
      KILLS=sqlite FEATURES=(outbox/nats ratified-crash/sqlite) NEEDS=(native servers kafka iceberg)
      ;;
    values)
      PACKAGES=(ratified-values)
      PROGRAMS=(ingest) FEATURES=(ingest/parquet) HAS_DOCTESTS=false NEEDS=(native servers kafka iceberg)
      ;;
    harness)
      PACKAGES=(ratified-servers ratified-crash ratified-drill)
      FEATURES=(ratified-crash/connectors) NEEDS=(native etcd faults mariadb servers kafka iceberg pulsar)
      ;;
    manual) PACKAGES=(ratified-docs) PROGRAMS=(quickstart csv-to-postgres) NEEDS=(native) ;;
    *) return 1 ;;
  esac
}

# select_packages PACKAGE... sets BUILD to these packages, with their features in the selected area.
select_packages() {
  local feature
  BUILD=("${@/#/--package=}" --package=ratified-features --locked)
  "$IS_CORE" || BUILD+=(--features=ratified-features/connectors)
  for feature in "${FEATURES[@]}"; do
    [[ " $* " != *" ${feature%/*} "* ]] || BUILD+=("--features=$feature")
  done
}

# Each third-party dependency with its features, under these arguments.
resolved_features() {
  cargo tree "$@" --edges normal,build,dev --prefix none --format '{p} {f}' | sed 's/ (\*)$//' | grep -vF "($PWD/" | grep . | sort -u
}

# Every package is in an area, no area rebuilds a dependency with other features, and small selections stay small.
check_areas() {
  local BUILD area core rest shared different covered=(ratified-features "${BENCHMARKS[@]}")
  core="$(resolved_features "${CORE[@]}")"
  rest="$(resolved_features "${WORKSPACE[@]}")"
  for area in "${AREAS[@]}"; do
    select_area "$area"
    covered+=("${PACKAGES[@]}")
    select_packages "${PACKAGES[@]}" ${KILLS:+ratified-crash}
    if "$IS_CORE"; then shared="$core"; else shared="$rest"; fi
    different="$(comm -13 <(echo "$shared") <(resolved_features "${BUILD[@]}"))"
    [ -z "$different" ] || fail "area $area builds these with other features; add them to tests/features/Cargo.toml" "$different"
  done
  different="$(workspace_packages | grep -vxFf <(printf '%s\n' "${covered[@]}") || true)"
  [ -z "$different" ] || fail "add these packages to an area in scripts/setup/areas.sh" "$different"

  different="$(grep -E '^(arrow-array|aws-lc-sys|object_store|rdkafka-sys|sqlx) ' <<<"$core" || true)"
  [ -z "$different" ] || fail "the core must build without these" "$different"
  select_area files
  different="$(resolved_features "${PACKAGES[@]/#/--package=}" --package=ratified-crash "${FEATURES[@]/#/--features=}" |
    grep -E '^(delta_kernel|iceberg|rdkafka-sys) ' || true)"
  [ -z "$different" ] || fail "the area files must build without these" "$different"
}
