package harness

import "flag"

// DiffKeep is a flag of the differential tests, of ZooKeeper and of Kafka.
var DiffKeep = flag.Int("diff.failures", 5, "different differences after which TestDiff gives up")
