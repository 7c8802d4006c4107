"""How much each randomized suite does in the full tier. The other tiers use the small defaults in the code.

A variable that is already set overrides its row.
"""

#: Variable, count and meaning. "+N" stands for N seeds from the run's first seed on.
COUNTS = """
THALWEG_SIM_SEEDS        +1000   simulated worlds
THALWEG_SIM_TRUNCATING   +1000   simulated worlds of replicas
THALWEG_SIM_BACKUPS      +1000   simulated worlds of backups
THALWEG_SIM_APPENDERS    +1000   simulated worlds with appenders
THALWEG_SIM_COMPRESSED   +1000   simulated worlds with compressed partitions
THALWEG_YEAR_SEEDS       +2      simulated logs that age
THALWEG_YEAR_DAYS        365     days of each
THALWEG_RAFT_SEEDS       +300    simulated Raft clusters
THALWEG_ISR_SEEDS        +300    simulated clusters that replicate partitions
THALWEG_WAL_SEEDS        100     simulated object WALs
THALWEG_BROKER_SECONDS   600     seconds in which fresh seeds of whole brokers start
THALWEG_BROKER_JOBS      2       of those at once
THALWEG_LARGE_MIB        64      MiB of the large records in simulated brokers
THALWEG_SIM_SAME         +200    worlds that are run twice and compared
THALWEG_MODEL_SEEDS      +2000   runs against the model
THALWEG_FLUSH_SEEDS      +1000   runs against the contract of flush
THALWEG_POINTS           100000  simulated power cuts
THALWEG_CUT_EVERY        1       one case in so many is tried, in sweeps of power cuts and corruption
THALWEG_SHORT_RUNS       10000   runs that open a log, append one record and close it
THALWEG_PLANTED          all     planted bugs that are searched for
THALWEG_FUZZ_SECONDS     10      seconds of fuzzing for each decoder
THALWEG_KILLS            50      cycles of kill -9 on each backend
THALWEG_READER_FAULTS    1000    kills of a reader in another process, and of its writer
THALWEG_VIEW_SEEDS       100     runs of a view beside compaction and truncation
THALWEG_ARCHIVE_SEEDS    +100    runs of readers in other processes beside changes in the store
THALWEG_DEVICE_SEEDS     +20     years of a device that logs to a bucket
THALWEG_FUSE_STATES      3000    disk states after a power cut on FUSE
THALWEG_BLOCK_IMAGES     500     images of ext4, and of XFS
THALWEG_LIVE_CUTS        20      power cuts under a running engine
THALWEG_HANG_EVERY       10      one request in so many hangs
THALWEG_RACES            2500    races of two owners in etcd
"""
SEEDED = ("SEED", "POINTS_SEED", "FUZZ_SEED", "FUSE_SEED", "LIVE_SEED", "BROKER_SEED")


def variables(first_seed: int) -> dict[str, str]:
    """The environment of the full tier."""
    found = {f"THALWEG_{name}": str(first_seed) for name in SEEDED}
    for row in COUNTS.strip().splitlines():
        name, count, *_ = row.split()
        found[name] = f"{first_seed}..{first_seed + int(count)}" if count[0] == "+" else count
    return found
