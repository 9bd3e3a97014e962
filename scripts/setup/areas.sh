# shellcheck shell=bash disable=SC2034 # scripts/test reads the variables
# The areas of `scripts/test AREA`. Sourced by scripts/test, whose lints check that each package is in one.

AREAS=(driver files postgres cdc kafka pulsar object-store delta iceberg topics coordinator processes simulation
  compat examples values harness manual)

# The benchmarks are linted, but no test builds them.
BENCHMARKS=(ratified-bench ratified-compare ratified-loads)

# Sets:
#   PACKAGES  the packages whose tests and lints run
#   ONLY      a nextest filter, if another area has some of their tests
#   KILLS     a pattern for the tests of the kill matrix that run too
#   PROGRAMS  other packages whose programs the tests start
#   NEEDS     the need_* functions of install.sh
#   HAS_DOCTESTS
select_area() {
  ONLY='all()' KILLS='' PROGRAMS=() NEEDS=() HAS_DOCTESTS=true
  case "$1" in
    driver)
      PACKAGES=(ratified-runtime ratified)
      ONLY='not test(/^(connectors::file|topic)::/)'
      ;;
    files)
      PACKAGES=(ratified-runtime ingest earthquakes)
      ONLY='not package(ratified-runtime) | test(/^connectors::file::/)'
      KILLS='files|columnar' NEEDS=(servers)
      ;;
    postgres)
      PACKAGES=(ratified-postgres ratified-postgres-connect csv-to-postgres)
      ONLY='not binary(cdc)'
      KILLS=postgres NEEDS=(postgres18)
      ;;
    cdc)
      PACKAGES=(ratified-postgres pg-mirror)
      ONLY='not binary(postgres) | package(pg-mirror)'
      KILLS=mirror NEEDS=(postgres18)
      ;;
    kafka) PACKAGES=(ratified-avro ratified-kafka kafka-relay) KILLS=kafka NEEDS=(servers kafka) ;;
    pulsar) PACKAGES=(ratified-pulsar pulsar-relay) KILLS=pulsar NEEDS=(pulsar) ;;
    object-store) PACKAGES=(ratified-object-store) KILLS='objects|s3|columnar' NEEDS=(servers) ;;
    delta) PACKAGES=(ratified-lake ratified-delta) KILLS=delta NEEDS=(servers) ;;
    iceberg) PACKAGES=(ratified-lake ratified-iceberg) KILLS=iceberg NEEDS=(servers iceberg) ;;
    topics)
      PACKAGES=(ratified-topic ratified-runtime relay)
      ONLY='not package(ratified-runtime) | test(/^topic::/)'
      KILLS='^topics|main_points::topic' NEEDS=(servers)
      ;;
    coordinator)
      PACKAGES=(ratified-protocol ratified-core ratified-cluster ratified-coordinator ratifyd-migrate ratified-cli
        ratified-etcd-model)
      ;;
    processes) PACKAGES=(ratified-tests) PROGRAMS=(ratified-coordinator ratified-cli) NEEDS=(axe) ;;
    simulation) PACKAGES=(ratified-simulation ratified-network ratified-fuzz-targets) ;;
    compat)
      PACKAGES=(ratified-compat ratified-programs)
      PROGRAMS=(ratified-coordinator ingest) NEEDS=(servers kafka iceberg pulsar)
      ;;
    examples)
      PACKAGES=(quickstart mini-flink orders outbox sqlite-sink timely-sink kafka-to-lake)
      KILLS=sqlite NEEDS=(servers kafka iceberg)
      ;;
    values) PACKAGES=(ratified-values) PROGRAMS=(ingest) HAS_DOCTESTS=false NEEDS=(servers kafka iceberg) ;;
    harness) PACKAGES=(ratified-servers ratified-crash ratified-drill) NEEDS=(servers kafka iceberg pulsar) ;;
    manual) PACKAGES=(ratified-docs) PROGRAMS=(quickstart ratified-coordinator ratified-cli) ;;
    *) return 1 ;;
  esac
}
