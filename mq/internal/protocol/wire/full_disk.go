package wire

// The protocol has one code, KAFKA_STORAGE_ERROR, for every fault of a disk, and it leaves open whether the batch
// was appended. With one of these messages a produce response says that this attempt has appended nothing.
const (
	// LeaderFull says that another replica may take over.
	LeaderFull = "the leader's disk is full"
	// ReplicasFull says that the partition takes no records until space is freed.
	ReplicasFull = "the disk is full: set a retention, delete topics or records, or enlarge the disk"
)

// EnsembleFull ends the message of KAFKA_STORAGE_ERROR if ZooKeeper has no space for a change of a topic.
const EnsembleFull = "the ensemble's disks are full, or its znodes have reached their limit"
