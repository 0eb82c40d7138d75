package txn

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// State is a transaction's lifecycle state.
type State int8

// The states of a transaction, with the numbers that records have.
const (
	Empty State = iota
	Ongoing
	PrepareCommit
	PrepareAbort
	CompleteCommit
	CompleteAbort
)

var stateNames = [...]string{"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"}

// String is the state's name as administrators see it.
func (s State) String() string { return stateNames[s] }

// ParseState finds a state by its name.
func ParseState(name string) (State, bool) {
	i := slices.Index(stateNames[:], name)
	return State(i), i >= 0
}

// awaitsMarkers reports whether the outcome is decided, and markers are to be written.
func (s State) awaitsMarkers() bool { return s == PrepareCommit || s == PrepareAbort }

// Partition names a partition that takes part in a transaction.
type Partition struct {
	Topic string
	Index int32
}

func (a Partition) compare(b Partition) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Index, b.Index))
}

const (
	// None is the producer id, or epoch, of no producer.
	None = -1
	// LastEpoch is the highest epoch that a producer gets before it needs a new id. The epoch above is reserved for
	// fencing.
	LastEpoch = math.MaxInt16 - 1
)

// Transaction is what the coordinator knows of a transactional id.
type Transaction struct {
	ID       string
	Producer int64
	Epoch    int16
	// PreviousProducer is the producer id before the current one, or None. NextProducer is the id that the producer
	// gets when the transaction ends, or None if it keeps its id.
	PreviousProducer, NextProducer int64
	// PreviousEpoch is the producer's previous epoch for as long as the producer may not know Epoch, and None
	// otherwise.
	PreviousEpoch int16
	// Timeout, Start and Updated are in milliseconds; Start is None outside a transaction.
	Timeout, Start, Updated int64
	State                   State
	// Partitions lists the transaction's partitions, sorted.
	Partitions []Partition
	// Bumps says that the producer gets a new epoch with the end of each transaction.
	Bumps bool
}

// hasPartition reports whether a partition takes part.
func (t *Transaction) hasPartition(p Partition) bool {
	_, ok := slices.BinarySearchFunc(t.Partitions, p, Partition.compare)
	return ok
}

// withPartitions returns a copy of the transaction with more partitions.
func (t Transaction) withPartitions(more []Partition) Transaction {
	t.Partitions = slices.Concat(t.Partitions, more)
	slices.SortFunc(t.Partitions, Partition.compare)
	t.Partitions = slices.Compact(t.Partitions)
	return t
}

// The versions of the records of __transaction_state that are written: Kafka's since 3.5.
const (
	keyVersion   = 0
	valueVersion = 1
)

// bumpingVersion is the transaction.version of Kafka with an epoch for each transaction.
const bumpingVersion = 2

// appendKey appends a record's key.
func appendKey(dst []byte, id string) []byte {
	k := kmsg.NewTxnMetadataKey()
	k.Version = keyVersion
	k.TransactionalID = id
	return k.AppendTo(dst)
}

// appendValue appends a record's value.
func (t *Transaction) appendValue(dst []byte) []byte {
	v := kmsg.NewTxnMetadataValue()
	v.Version = valueVersion
	v.ProducerID = t.Producer
	v.ProducerEpoch = t.Epoch
	v.TimeoutMillis = int32(t.Timeout)
	v.State = kmsg.TransactionState(t.State)
	v.LastUpdateTimestamp = t.Updated
	v.StartTimestamp = t.Start
	v.PreviousProducerID = t.PreviousProducer
	v.NextProducerID = t.NextProducer
	if t.Bumps {
		v.ClientTransactionVersion = bumpingVersion
	}
	if t.PreviousEpoch != None {
		v.UnknownTags.Set(wire.PreviousEpochTag, binary.BigEndian.AppendUint16(nil, uint16(t.PreviousEpoch)))
	}
	for _, p := range t.Partitions {
		if n := len(v.Topics); n == 0 || v.Topics[n-1].Topic != p.Topic {
			topic := kmsg.NewTxnMetadataValueTopic()
			topic.Topic = p.Topic
			v.Topics = append(v.Topics, topic)
		}
		last := &v.Topics[len(v.Topics)-1]
		last.Partitions = append(last.Partitions, p.Index)
	}
	return v.AppendTo(dst)
}

// parseKey reads a record's key.
func parseKey(b []byte) (id string, err error) {
	k := kmsg.NewTxnMetadataKey()
	if err := wire.Decode(&k, b); err != nil {
		return "", fmt.Errorf("txn: key: %w", err)
	}
	if k.Version != keyVersion {
		return "", fmt.Errorf("txn: key of version %d", k.Version)
	}
	return k.TransactionalID, nil
}

// parseValue reads a record's value.
func parseValue(id string, b []byte) (Transaction, error) {
	v := kmsg.NewTxnMetadataValue()
	if err := wire.Decode(&v, b); err != nil {
		return Transaction{}, fmt.Errorf("txn: transaction %q: %w", id, err)
	}

	t := Transaction{
		ID: id, Producer: v.ProducerID, Epoch: v.ProducerEpoch, PreviousProducer: v.PreviousProducerID, NextProducer: v.NextProducerID, PreviousEpoch: None,
		Timeout: int64(v.TimeoutMillis), Start: v.StartTimestamp, Updated: v.LastUpdateTimestamp, State: State(v.State),
		Bumps: v.ClientTransactionVersion >= bumpingVersion,
	}
	if t.State < Empty || t.State > CompleteAbort {
		return Transaction{}, fmt.Errorf("txn: transaction %q: state %d", id, v.State)
	}
	v.UnknownTags.Each(func(tag uint32, b []byte) {
		if tag == wire.PreviousEpochTag && len(b) == 2 {
			t.PreviousEpoch = int16(binary.BigEndian.Uint16(b))
		}
	})

	var parts []Partition
	for _, topic := range v.Topics {
		for _, index := range topic.Partitions {
			parts = append(parts, Partition{topic.Topic, index})
		}
	}
	return t.withPartitions(parts), nil
}
