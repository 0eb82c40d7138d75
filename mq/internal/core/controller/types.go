package controller

import (
	"math/rand/v2"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Config configures a Controller.
type Config struct {
	Broker          int32      // this broker
	Rand            *rand.Rand // draws topic ids and the first broker of an assignment
	UncleanElection bool       // the default of unclean.leader.election.enable
	KeepTopics      bool       // delete.topic.enable=false
	WritesMax       int        // writes outstanding; 0: 256
	ChunkMax        int        // partitions in one multi; 0: 200
	// ClusterPartitionsMax bounds the partitions of all topics together. 0: no bound.
	ClusterPartitionsMax int
}

// Node is a znode as the caller has read it.
type Node struct {
	Path    string
	Data    []byte // not kept
	Version int32  // data version
	Mzxid   int64  // of the last change; a node older than the recorded one is ignored
	Owner   int64  // ephemeral owner's session, 0 if none
}

// TopicSpec is a topic to create.
type TopicSpec struct {
	Name         string
	Partitions   int               // used if Assignment is nil
	Replicas     int               // the replication factor, used if Assignment is nil
	Assignment   [][]int32         // by partition; nil: round robin over the live brokers, as Kafka's AdminUtils without racks
	Config       map[string]string // topic configuration
	ValidateOnly bool
	// Internal topics are created even in a cluster that has reached ClusterPartitionsMax.
	Internal bool
	// FactorOrigin is stored with the topic.
	FactorOrigin zklayout.FactorOrigin
}

// Election says how a leader is chosen on request.
type Election uint8

// The elections of ElectLeaders.
const (
	Preferred Election = iota // the first assigned replica, if it is live and in the ISR
	Unclean                   // if there is no leader: the live replica with the best log; records may be lost
)

// Write is a multi to carry out.
type Write struct {
	ID     uint64
	Ops    []zklayout.Op
	Reason string // for the log: "elect", "broker 3 gone", "create topic t"
}

// Reply answers a request.
type Reply struct {
	Token     uint64 // as the caller passed it with the request
	Code      kerr.Code
	Text      string           // what is wrong, naming the input; empty if OK
	Topic     Created          // CreateTopic
	Remaining []TopicPartition // ShutDown: partitions that the broker still leads
}

// Created describes a topic created, or one that would have been (ValidateOnly).
type Created struct {
	ID       zklayout.ID
	Replicas [][]int32
}

// TopicPartition names a partition.
type TopicPartition struct {
	Topic     string
	Partition int32
}

// Role reports whether this controller acts.
type Role struct {
	Active bool
	Epoch  int32
}

// Ready is the work that the caller must carry out. The caller owns the slices. The Controller does no I/O, and gets
// the results through its methods Done, Put, Remove and ReadDone.
type Ready struct {
	Writes    []Write  // may run in any order, or concurrently; call Done for each
	Reads     []string // sync with ZooKeeper, read, Put or Remove, then ReadDone
	Replies   []Reply
	Notes     []string // for the log: znodes that cannot be read, writes given up
	Role      *Role    // this controller began or ceased to act
	Watch     bool     // the brokers to stay connected to (Controller.Watched), or the suspected ones, may have changed
	Suspected []int32  // for the log: brokers that this controller has recorded as presumably dead
}
