package mq

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/dircheck"
	"github.com/vivarium-go/vivarium/mq/internal/replicas"
)

// Broker is one server of a cluster: it keeps replicas of partitions, serves clients over the Kafka protocol, and takes part in
// the election of the cluster's controller. It is one of several that share an ensemble; StartCluster starts them together.
// All methods are safe for concurrent use.
type Broker struct{ broker *broker.Broker }

// StartBroker starts a broker and returns when it is registered, has the cluster's metadata and serves clients. ctx bounds the
// start only. A broker that comes back before its former session ended waits for the old registration to go, one session
// timeout at most.
//
// Errors: those of Config.Validate; the ensemble cannot be reached, or is older than 3.6; an address is in use; the data
// directory is locked, or belongs to another broker or cluster; another broker is registered under this id.
func StartBroker(ctx context.Context, cfg Config) (*Broker, error) {
	b, err := broker.Start(ctx, cfg.internal())
	if err != nil {
		return nil, err
	}
	testwatch.Started("broker", b.Err, b.Close)
	return &Broker{b}, nil
}

// ID is the broker's id.
func (b *Broker) ID() int32 { return b.broker.ID() }

// Addr is the host:port that clients of the first listener are told.
func (b *Broker) Addr() string { return b.broker.Addr() }

// Addrs are the host:port that clients are told, in the order of Config.Listeners.
func (b *Broker) Addrs() []string { return b.broker.Addrs() }

// ClusterID is the cluster's id, as in /cluster/id.
func (b *Broker) ClusterID() string { return b.broker.ClusterID() }

// Done is closed when the broker has ended, whatever the reason; see Err.
func (b *Broker) Done() <-chan struct{} { return b.broker.Done() }

// Err is nil while the broker runs, ErrClosed after Shutdown or Close, and else what ended it.
func (b *Broker) Err() error { return b.broker.Err() }

// Shutdown ends the broker gracefully: it hands leadership over, lets requests finish, closes its logs cleanly and leaves the
// ensemble. If ctx ends first, Shutdown continues as Close and returns ctx's error.
func (b *Broker) Shutdown(ctx context.Context) error { return b.broker.Shutdown(ctx) }

// Close ends the broker abruptly, as a kill would: connections break, nothing is handed over, the cluster learns of it when its
// port refuses or its session times out. It returns when no goroutine and no file of the broker is left.
func (b *Broker) Close() error { return b.broker.Close() }

// ReplicaStatus is what a broker holds of one partition.
type ReplicaStatus struct {
	Topic     string
	Partition int32
	// Leader is the partition's leader as this replica knows it, -1 for none; LeaderEpoch the epoch of that.
	Leader      int32
	LeaderEpoch int32
	// ISR are the in-sync replicas as this replica knows them.
	ISR []int32
	// The log holds the offsets from LogStart up to, but without, LogEnd. Consumers see what is below HighWatermark.
	LogStart, HighWatermark, LogEnd int64
	// Checksum is the CRC-32C of the record batches from LogStart to LogEnd as they are stored: replicas that hold the same
	// have the same.
	Checksum uint32
}

// Replicas returns what the broker holds of a topic's partitions, ascending; of all topics if topic is empty. It reads the logs.
// It is an error if a log cannot be read, or if there is no such replica.
func (b *Broker) Replicas(topic string) ([]ReplicaStatus, error) {
	all, err := b.broker.Replicas(topic)
	if failed, ok := errors.AsType[*replicas.ReplicaError](err); ok {
		return nil, &OpError{Op: "read replica", Subject: failed.Subject, Err: failed.Err}
	}
	if err != nil {
		return nil, err
	}
	out := make([]ReplicaStatus, len(all))
	for i, s := range all {
		out[i] = ReplicaStatus(s)
	}
	return out, nil
}

// CheckDataDir reads a stopped broker's files with their checksums, and changes nothing. path is a data directory on
// the operating system's disk, a path in one down to a partition (also a packed one, which has no directory of its
// own), or a copy of a partition's directory. CheckDataDir returns false for any other path.
//
// It calls checked for each log and file that it has read: with lines for people, which may be none, and with the
// damage or the reason why it could not be read. Files that it does not name are not checked. It ends early with ctx.
func CheckDataDir(ctx context.Context, path string, checked func(path, summary string, err error)) bool {
	return dircheck.Check(ctx, path, checked)
}
