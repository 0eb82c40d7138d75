package mq

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/dircheck"
	"github.com/vivarium-go/vivarium/mq/internal/replicas"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Broker is one server of a cluster: it keeps replicas of partitions, serves clients over the Kafka protocol, and takes
// part in the election of the cluster's controller. It is one of several that share an ensemble; StartCluster starts
// them together. All methods are safe for concurrent use.
type Broker struct{ broker *broker.Broker }

// StartBroker starts a broker and returns when it is registered, has the cluster's metadata and serves clients. ctx
// bounds only the start. A broker that restarts before its previous session has expired waits for that, also while
// the ensemble has no quorum.
//
// Errors: those of Config.Validate; the ensemble cannot be reached, or is older than 3.6; an address is in use; the
// data directory is locked, or belongs to another broker or cluster; another broker is registered under this id.
func StartBroker(ctx context.Context, cfg Config) (*Broker, error) {
	b, err := broker.Start(ctx, cfg.internal())
	if err != nil {
		return nil, err
	}
	testwatch.Started("broker", b.Err, b.Close)
	return &Broker{b}, nil
}

// ID returns the broker's id.
func (b *Broker) ID() int32 { return b.broker.ID() }

// Addr returns the advertised host:port of the first listener.
func (b *Broker) Addr() string { return b.broker.Addr() }

// Addrs returns the advertised host:port of each listener, in the order of Config.Listeners.
func (b *Broker) Addrs() []string { return b.broker.Addrs() }

// ClusterID returns the cluster's id, as in the znode /cluster/id.
func (b *Broker) ClusterID() string { return b.broker.ClusterID() }

// Done is closed when the broker has ended, whatever the reason; see Err.
func (b *Broker) Done() <-chan struct{} { return b.broker.Done() }

// Err returns nil while the broker runs, ErrClosed after Shutdown or Close, and otherwise the error that stopped it.
func (b *Broker) Err() error { return b.broker.Err() }

// Shutdown ends the broker gracefully: it hands leadership over, lets requests finish, closes its logs cleanly and
// leaves the ensemble. If ctx ends first, Shutdown continues as Close and returns ctx's error.
func (b *Broker) Shutdown(ctx context.Context) error { return b.broker.Shutdown(ctx) }

// Close stops the broker abruptly, as a kill would: connections break and no leadership is handed over. The cluster
// notices when the port refuses connections or the session expires. Close returns when no goroutine or open file is
// left.
func (b *Broker) Close() error { return b.broker.Close() }

// ReplicaStatus describes a broker's replica of one partition.
type ReplicaStatus struct {
	Topic     string
	Partition int32
	// Leader and LeaderEpoch are as this replica knows them. Leader is -1 for none.
	Leader      int32
	LeaderEpoch int32
	// ISR are the in-sync replicas as this replica knows them.
	ISR []int32
	// The log holds the offsets from LogStart up to, but excluding, LogEnd. Consumers see those below HighWatermark.
	LogStart, HighWatermark, LogEnd int64
	// Checksum is the CRC-32C of the stored record batches from LogStart to LogEnd. Equal logs have equal checksums.
	Checksum uint32
}

// Replicas describes the broker's replicas of a topic in partition order, or those of all topics if topic is empty. It
// reads the logs, and fails if one cannot be read or there is no such replica.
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

// CheckDataDir verifies the checksums of a stopped broker's files, and changes nothing. path is a data directory on the
// operating system's disk, a path within one down to a partition (also a packed one, which has no directory of its
// own), or a copy of a partition's directory. CheckDataDir returns false for any other path.
//
// It calls checked for each log and file that it has read, with a human-readable summary, which may be empty, and with
// the corruption or read error that it found. Other files are not checked. It stops early if ctx ends.
func CheckDataDir(ctx context.Context, path string, checked func(path, summary string, err error)) bool {
	return dircheck.Check(ctx, path, checked)
}

// DataDirRepair is what RepairDataDir has found, as lines for people. A directory without Damage and Left is whole.
type DataDirRepair struct {
	Damage []string // what a repair mends
	Lost   []string // what that costs: topics, partitions and offsets
	Left   []string // damage that it cannot mend, with the reason
	Aside  string   // after a repair, the directory with the original files
}

// RepairDataDir lists the damage in a stopped broker's data directory on the operating system's disk. Without apply it
// changes nothing. With apply it keeps every whole record at its offset, and gives up the others. It fails if the
// directory is in use. If it is interrupted, a second call finishes the repair. See docs/lost-records.md.
func RepairDataDir(ctx context.Context, dir string, apply bool) (DataDirRepair, error) {
	report, err := dircheck.Repair(ctx, vfs.OS, dir, apply)
	return DataDirRepair(report), err
}
