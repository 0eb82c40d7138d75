package space

import (
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// Need says how badly an ensemble that is short of space needs a transaction.
type Need int

// The needs, from least to most.
const (
	Ordinary  Need = iota // refused without a budget
	Essential             // may overdraw the budget: brokers need it to run, and to delete topics
	Always                // stores no znode's data: deletions, sessions and the server's own entries
)

// essentialBytesMax is the most data that an essential operation has.
const essentialBytesMax = 16 << 10

// kafkaPaths are parts of the paths at which Kafka's brokers keep their state, under any chroot. A broker is a client
// like any other, so only the path tells its writes apart.
var kafkaPaths = []string{
	"/brokers/", "/controller", "/admin/delete_topics/", "/config/topics/", "/config/changes/", "/cluster/nodes",
	"/latest_producer_id_block",
}

// NeedOf classifies a transaction by the least needed of its operations. exists reports whether there is a znode.
func NeedOf(txn *tree.Txn, exists func(path string) bool) Need {
	need := Always
	switch {
	case txn.Features&tree.FeatureInternal != 0:
	case txn.Kind == tree.KindOp:
		need = needOfOp(&txn.Op, exists)
	case txn.Kind == tree.KindMulti:
		for i := range txn.Ops {
			need = min(need, needOfOp(&txn.Ops[i], exists))
		}
	}
	return need
}

func needOfOp(op *jute.Op, exists func(path string) bool) Need {
	switch op.Type {
	case jute.OpDelete, jute.OpDeleteContainer, jute.OpCheck:
		return Always
	case jute.OpSetData, jute.OpSetACL:
	default:
		if op.Flags == 0 && len(op.Data) == 0 && exists(op.Path) {
			return Always // it will fail with NodeExists, which a client that ensures a path relies on
		}
		if _, topic, ok := strings.Cut(op.Path, "/brokers/topics/"); ok && !strings.Contains(topic, "/") && !strings.HasPrefix(topic, "__") {
			return Ordinary // a new topic, other than the brokers' own
		}
	}
	small := len(op.Data) <= essentialBytesMax || strings.Contains(op.Path, "/brokers/tombstones/") // that lists all partitions
	for _, part := range kafkaPaths {
		if small && strings.Contains(op.Path, part) {
			return Essential
		}
	}
	return Ordinary
}
