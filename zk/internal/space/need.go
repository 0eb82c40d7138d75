package space

import (
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// When disks are nearly full, the leader refuses ordinary writes, but must admit those that keep the cluster running or
// free space. This file ranks transactions, and says how far each rank may exceed a server's budget of disk space. That
// overdraft comes out of the server's reserve, which is a fixed base plus the space for a snapshot.

// Need is a transaction's priority in an ensemble that is short of space.
type Need int

// The needs, lowest first. A multi has the lowest need among its operations.
const (
	Ordinary  Need = iota // refused once the budget is used up
	Essential             // may overdraw the budget: brokers need it to run, and to delete topics
	Futile                // changes nothing; ranks above the needs that store data, so those decide a multi
	Session               // begins or moves a session
	Freeing               // deletes a znode
	Always                // ends a session, or is the server's own
)

// Overdraft returns how far an entry may exceed a server's budget, given the sizes of the reserve's base and of a
// snapshot. purges says that the server removes old snapshots and log entries.
func (n Need) Overdraft(base, snapshot int64, purges bool) int64 {
	switch {
	case n == Ordinary:
		return 0
	case n == Always:
		return Unlimited
	case purges && n == Essential:
		return base / 4
	case purges: // the other needs store no data, so a compaction frees their entries
		return Unlimited
	}

	// Without purges every entry stays for good, so all overdrafts are bounded. They may take the snapshot's space. Of
	// the base, the budget itself includes 4/8 and an overdraft adds at most 3/8, so clients never get the last eighth.
	switch n {
	case Futile:
		return snapshot + base/8
	case Freeing:
		return snapshot + base*3/8
	}
	return snapshot + base/4 // Essential and Session
}

// essentialBytesMax is the most data that an essential operation has.
const essentialBytesMax = 16 << 10

// kafkaPaths are parts of the paths at which Kafka's brokers keep their state, under any chroot. A broker is a client
// like any other, so only the path tells its writes apart.
var kafkaPaths = []string{
	"/brokers/", "/controller", "/admin/delete_topics/", "/config/topics/", "/config/changes/", "/cluster/nodes", "/cluster/clocks",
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
	case txn.Kind != tree.KindMulti: // such as the beginning or the move of a session
		return Session
	}

	need := Always
	for i := range txn.Ops {
		if txn.Ops[i].Type != jute.OpCheck {
			need = min(need, needOfOp(&txn.Ops[i], exists))
		}
	}

	if need == Always {
		return Futile // the multi has only checks
	}
	return need
}

func needOfOp(op *jute.Op, exists func(path string) bool) Need {
	switch op.Type {
	case jute.OpCheck:
		return Futile
	case jute.OpDelete, jute.OpDeleteContainer:
		if !exists(op.Path) {
			return Futile
		}
		return Freeing
	case jute.OpSetData, jute.OpSetACL:
		return needOfWrite(op)
	}

	// The operation is a create.
	if op.Flags == jute.FlagPersistent && len(op.Data) == 0 && exists(op.Path) {
		return Futile // it will fail with NodeExists, which a client that ensures a path relies on
	}
	_, topic, belowTopics := strings.Cut(op.Path, "/brokers/topics/")
	createsUserTopic := belowTopics && !strings.Contains(topic, "/") && !strings.HasPrefix(topic, "__")
	if createsUserTopic {
		return Ordinary
	}
	return needOfWrite(op)
}

// needOfWrite returns Essential for a small write to the brokers' state, and Ordinary for any other write.
func needOfWrite(op *jute.Op) Need {
	// A deleted topic's tombstone lists all partitions, so it may be large.
	small := len(op.Data) <= essentialBytesMax || strings.Contains(op.Path, "/brokers/tombstones/")
	for _, part := range kafkaPaths {
		if small && strings.Contains(op.Path, part) {
			return Essential
		}
	}
	return Ordinary
}
