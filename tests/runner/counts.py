"""How much each randomized suite does in each tier. A variable that is already set overrides its row."""

TIERS = ("quick", "default", "full")
#: Variable, quick, default, full and meaning. "+N" stands for N seeds from the run's first seed on.
COUNTS = """
THALWEG_SIM_SEEDS        30      60      +1000   simulated worlds
THALWEG_SIM_TRUNCATING   10      60      +1000   simulated worlds of replicas
THALWEG_SIM_BACKUPS      10      20      +1000   simulated worlds of backups
THALWEG_YEAR_SEEDS       1       2       +8      simulated logs that age
THALWEG_YEAR_DAYS        10      20      365     days of each
THALWEG_RAFT_SEEDS       5       30      +1000   simulated Raft clusters
THALWEG_ISR_SEEDS        5       30      +1000   simulated clusters that replicate partitions
THALWEG_WAL_SEEDS        12      12      100     simulated object WALs
THALWEG_BROKER_SEEDS     2       5       100     simulated deployments of whole brokers
THALWEG_BROKER_JOBS      1       1       2       of those at once
THALWEG_LARGE_MIB        3       3       64      MiB of the large records in simulated brokers
THALWEG_SIM_SAME         5       10      +200    worlds that are run twice and compared
THALWEG_MODEL_SEEDS      0..50   0..100  +2000   runs against the model
THALWEG_RECOVERY_SEEDS   10      30      150     random runs with power cuts and kills
THALWEG_POINTS           3000    5000    300000  simulated power cuts
THALWEG_CUT_EVERY        3       3       1       one operation in so many gets a power cut
THALWEG_PLANTED_FINDS    1       1       3       series of worlds that must find each planted bug
THALWEG_FUZZ_SECONDS     0       1       10      seconds of fuzzing for each decoder
THALWEG_KILLS            4       10      50      cycles of kill -9 on each backend
THALWEG_READER_FAULTS    10      60      1000    kills of a reader in another process, and of its writer
THALWEG_FUSE_STATES      1000    1000    3000    disk states after a power cut on FUSE
THALWEG_BLOCK_IMAGES     60      60      500     images of ext4, and of XFS
THALWEG_LIVE_CUTS        6       6       20      power cuts under a running engine
THALWEG_HANG_EVERY       25      25      10      one request in so many hangs
THALWEG_RACES            300     300     2500    races of two owners in etcd
"""
SEEDED = ("SEED", "RECOVERY_SEED", "POINTS_SEED", "FUZZ_SEED", "FUSE_SEED", "LIVE_SEED", "BROKER_SEED")


def variables(tier: str, first_seed: int) -> dict[str, str]:
    """The environment of a tier. Only the full tier uses `first_seed`."""
    found = {}
    for row in COUNTS.strip().splitlines():
        name, *counts = row.split()
        count = counts[TIERS.index(tier)]
        found[name] = f"{first_seed}..{first_seed + int(count)}" if count[0] == "+" else count
    if tier == "full":
        found |= {f"THALWEG_{name}": str(first_seed) for name in SEEDED}
    return found
