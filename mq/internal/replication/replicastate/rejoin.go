package replicastate

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Rejoining is how a broker comes (back) into the cluster (R9), in three steps, each on top of what ZooKeeper holds:
//
//  1. FenceOps bumps the incarnation: from here on no leader lets the former one into an ISR.
//  2. Leave, for every partition with a replica here whose data is not to be trusted (the directory's id is not among
//     those of the former incarnation, or the machine went down and the topic relaxes flush): a conditional write each.
//  3. RegisterOps registers, bumps the incarnation again and writes the directories of now. Its new version is the
//     incarnation.
//
// A crash in between starts over, since only step 3 replaces the directories. A start after the machine went down must
// stay one until step 2 is done.

// FenceOps returns the multi of step 1. version is the data version of the incarnation znode, -1 if it does not exist.
func FenceOps(broker int32, former zklayout.Incarnation, version int32) []zklayout.Op {
	path, data := zklayout.IncarnationPath(broker), zklayout.EncodeIncarnation(former)
	if version < 0 {
		return []zklayout.Op{zklayout.Create(path, data)}
	}
	return []zklayout.Op{zklayout.Set(path, data, version)}
}

// RegisterOps returns the multi of step 3: version is the data version that step 1 left (0 after a create). It sets
// reg.Incarnation to the broker's incarnation from then on, version+1.
func RegisterOps(broker int32, reg *zklayout.Broker, now zklayout.Incarnation, version int32) []zklayout.Op {
	reg.Incarnation = int64(version) + 1
	return []zklayout.Op{
		zklayout.Set(zklayout.IncarnationPath(broker), zklayout.EncodeIncarnation(now), version),
		zklayout.CreateEphemeral(zklayout.BrokerPath(broker), zklayout.EncodeBroker(*reg)),
	}
}

// Leave returns the state without a broker whose data is not to be trusted: out of the ISR if others are in it, else
// still in it but suspect, so that nobody elects it. It no longer leads. False: the state need not change.
func Leave(s zklayout.PartitionState, broker int32) (zklayout.PartitionState, bool) {
	in := slices.Contains(s.ISR, broker)
	if !in && s.Leader != broker {
		return s, false
	}
	n := s.Clone()
	if n.Leader == broker {
		n.Leader, n.LeaderIncarnation = zklayout.NoLeader, zklayout.NoIncarnation
		n.LeaderEpoch++
	}
	switch {
	case len(n.ISR) > 1:
		n.ISR = slices.DeleteFunc(n.ISR, func(b int32) bool { return b == broker })
		n.Suspect = slices.DeleteFunc(n.Suspect, func(b int32) bool { return b == broker })
	case in && !slices.Contains(n.Suspect, broker):
		n.Suspect = append(n.Suspect, broker)
	}
	return n, !n.Equal(s)
}

// StateOps returns the multi that writes a partition's state at a version, if the topic of this name is still the one
// with this id. joins are the members that the write lets into the ISR: they must be registered, in this incarnation.
func StateOps(topic string, id zklayout.ID, partition int32, s zklayout.PartitionState, version int32, joins []Join) []zklayout.Op {
	ops := make([]zklayout.Op, 0, 2+2*len(joins))
	ops = append(ops, zklayout.Check(zklayout.TopicMarkPath(topic, id), zklayout.AnyVersion))
	for _, j := range joins {
		ops = append(ops, zklayout.Check(zklayout.IncarnationPath(j.Broker), int32(j.Incarnation)),
			zklayout.Check(zklayout.BrokerPath(j.Broker), zklayout.AnyVersion))
	}
	return append(ops, zklayout.Set(zklayout.StatePath(topic, partition), zklayout.EncodeState(s), version))
}

// AssignmentCheck returns the operation that a write adds if its reason ChoosesISR. replicas is the partition's
// assignment at this version of the topic's znode. False: a member of isr is not assigned, and may have deleted its
// log.
func AssignmentCheck(topic string, replicas []int32, version int32, isr []int32) (zklayout.Op, bool) {
	assigned := !slices.ContainsFunc(isr, func(b int32) bool { return !slices.Contains(replicas, b) })
	return zklayout.Check(zklayout.TopicPath(topic), version), assigned
}
