package space

import (
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// Need says how badly an ensemble that is short of space needs a transaction.
type Need int

// The needs. A multi has the first in this list that one of its operations has.
const (
	Ordinary  Need = iota // refused without a budget
	Essential             // may overdraw the budget: brokers need it to run, and to delete topics
	Futile                // changes nothing, and only fills the log
	Session               // begins or moves a session
	Freeing               // deletes a znode
	Always                // ends a session, or is the server's own
)

// Overdraft returns by how much an entry may exceed the budget of a server whose reserve has that base, and whose
// snapshot that size. If the server purges, a compaction frees all that stores no data. If it does not, every entry
// stays for good; the space that is held for a snapshot then serves the log, and the last eighth of the base no client.
func (n Need) Overdraft(base, snapshot int64, purges bool) int64 {
	switch {
	case n == Ordinary:
		return 0
	case n == Always, purges && n != Essential:
		return Unlimited
	case purges:
		return base / 4
	case n == Futile:
		return snapshot + base/8
	case n == Freeing:
		return snapshot + base*3/8
	}
	return snapshot + base/4
}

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
	switch {
	case txn.Features&tree.FeatureInternal != 0, txn.Kind == tree.KindCloseSession:
		return Always
	case txn.Kind == tree.KindError:
		return Futile
	case txn.Kind == tree.KindOp:
		return needOfOp(&txn.Op, exists)
	case txn.Kind != tree.KindMulti:
		return Session
	}
	need := Always
	for i := range txn.Ops {
		if txn.Ops[i].Type != jute.OpCheck {
			need = min(need, needOfOp(&txn.Ops[i], exists))
		}
	}
	if need == Always {
		return Futile
	}
	return need
}

func needOfOp(op *jute.Op, exists func(path string) bool) Need {
	switch op.Type {
	case jute.OpDelete, jute.OpDeleteContainer, jute.OpCheck:
		if op.Type == jute.OpCheck || !exists(op.Path) {
			return Futile
		}
		return Freeing
	case jute.OpSetData, jute.OpSetACL:
	default:
		if op.Flags == 0 && len(op.Data) == 0 && exists(op.Path) {
			return Futile // it will fail with NodeExists, which a client that ensures a path relies on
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
