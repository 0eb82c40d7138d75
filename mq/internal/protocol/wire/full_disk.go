package wire

// The protocol has one code, KAFKA_STORAGE_ERROR, for every fault of a disk, and it leaves open whether the batch
// was appended. With one of these messages a produce response says that this attempt has appended nothing.
const (
	// LeaderFull says that another replica may take over.
	LeaderFull = "the leader's disk is full"
	// ReplicasFull says that the partition takes no records until space is freed.
	ReplicasFull = "the disk is full: set a retention, delete topics or records, or enlarge the disk"
)
