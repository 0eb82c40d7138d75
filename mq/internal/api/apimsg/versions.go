package apimsg

// The first versions of requests that name their resources or their sender in a new way.
const (
	ProduceIDsVersion        = 13 // topics are named by id
	FetchIDsVersion          = 13 // topics are named by id
	FetchReplicaStateVersion = 15 // a follower sends its incarnation
	FindManyVersion          = 4  // FindCoordinator asks for many keys (KIP-699)
	OffsetFetchGroupsVersion = 8  // one request asks about many groups
	OffsetIDsVersion         = 10 // OffsetCommit and OffsetFetch name topics by id
	BrokersJoinVersion       = 4  // only brokers send AddPartitionsToTxn
	TxnOffsetsByIDVersion    = 6  // TxnOffsetCommit names topics by id
)

// The coordinator types of FindCoordinator.
const (
	CoordinatorGroup       = 0
	CoordinatorTransaction = 1
)
