package harness

import "flag"

// The flags of the differential tests, of ZooKeeper and of Kafka.
var (
	DiffSeqs = flag.Int("diff.sequences", 0, "random sequences of TestDiff and its like; 0: what each has by default")
	DiffSeed = flag.Uint64("diff.seed", 1, "the first sequence's seed")
	DiffKeep = flag.Int("diff.failures", 5, "different differences after which TestDiff gives up")
)
