package zklayout

// Features lists what a broker supported at its last registration. During a rolling upgrade, a feature is used only
// once all brokers concerned have it. In the comments below, "it" is the broker that has the feature.
type Features struct {
	// Sparse: it replicates logs with the offset gaps that compaction leaves.
	Sparse bool `json:"sparse,omitempty"`
	// Thinning: as a follower it removes the finished queue messages that its leader has removed, and does not mistake
	// the gaps for lost records.
	Thinning bool `json:"thinning,omitempty"`
	// OfflineReplicas: it maintains PartitionState.Offline, and honors it as the controller.
	OfflineReplicas bool `json:"offlineReplicas,omitempty"`
	// Envelopes: as the controller it accepts forwarded requests in an Envelope, with their principals.
	Envelopes bool `json:"envelopes,omitempty"`
	// Reassignments: it completes them as the controller, and as a leader waits for ISR members it does not know yet.
	Reassignments bool `json:"reassignments,omitempty"`
	// Transactions: it takes part in transactions, as a coordinator and as a leader.
	Transactions bool `json:"transactions,omitempty"`
	// ConsumerGroups: it coordinates groups of the consumer protocol, and finds those of others.
	ConsumerGroups bool `json:"consumerGroups,omitempty"`
	// Failover: as the controller it acts on a Suspicion that a broker is dead, and it refutes those about itself.
	Failover bool `json:"failover,omitempty"`
	// Resignations: it reports the health of its disks and links, and acts on the reports of others.
	Resignations bool `json:"resignations,omitempty"`
	// Packs: it reads partitions that share a journal. Until all brokers do, any of them may be rolled back.
	Packs bool `json:"packs,omitempty"`
	// FollowerReads: it serves consumers as a follower.
	FollowerReads bool `json:"followerReads,omitempty"`
	// Queues: it serves share groups, keeps their states, and moves delayed messages.
	Queues bool `json:"queues,omitempty"`
	// Comparisons: before it leads after a start or an unclean election, it compares its log with the other replicas'.
	Comparisons bool `json:"comparisons,omitempty"`
	// ReceiverConfigs: it combines what the receivers of a queue ask for, as a coordinator and as a leader.
	ReceiverConfigs bool `json:"wishes,omitempty"`
	// Management: it serves the requests of package queueadmin, and honors the cancellations of delayed messages.
	Management bool `json:"management,omitempty"`
	// StagedDelays: it delivers the delayed messages of committed transactions.
	StagedDelays bool `json:"stagedDelays,omitempty"`
	// KeyBacklogs: it knows that a queue's state may leave out the later records of a busy key.
	KeyBacklogs bool `json:"keyBacklogs,omitempty"`
	// LongJobs: it reads a queue's state of up to 250,000 unfinished records, and lets receivers reclaim their locks.
	LongJobs bool `json:"longJobs,omitempty"`
	// LargeQueues: it knows 16 levels of priority, queue.locks.max, and delayed messages of more than 1 MiB.
	LargeQueues bool `json:"largeQueues,omitempty"`
	// OffsetTopicIDs: it reads a committed offset's topic id, and the expiry time in a record that has such an id.
	OffsetTopicIDs bool `json:"offsetTopicIds,omitempty"`
	// Backups: it pauses appends while a backup notes the ends of the logs, and serves the backup's reads.
	Backups bool `json:"backups,omitempty"`
	// Repairs: it copies its damaged replicas anew, and maintains its entries in PartitionState.Damaged.
	Repairs bool `json:"repairs,omitempty"`
	// PrivateTopics: it closes the private topics and groups of gateways to wildcards.
	PrivateTopics bool `json:"privateTopics,omitempty"`
	// GatewayQueues: it knows the topic configuration gateway.queue.
	GatewayQueues bool `json:"gatewayQueues,omitempty"`
	// Passes: it opens each connection to another broker with the correlation id from metadata.Image.Pass.
	Passes bool `json:"passes,omitempty"`
	// Removals: as the controller it gives a node that is being removed no new replicas, and its node completes
	// removals.
	Removals bool `json:"removals,omitempty"`
	// ACLJournals: it reads the journals of long lists of ACLs, and folds them into Kafka's znodes.
	ACLJournals bool `json:"aclJournals,omitempty"`
}
