package controller

import (
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file chooses the brokers for new partitions, and validates the assignments that clients choose themselves.
//
// A broker is known if it has ever registered, and live while it is registered. It is available if it is live, is not
// shutting down, and is not suspected of being dead.

// placeReplicas assigns partitions to the healthy available brokers. If these are too few it adds the brokers that are
// drained or whose disks or links fail, and then those that are down, so that a topic can be created or extended while
// a broker restarts. Last come the brokers that have stopped after a drain, and those that are being removed, which the
// default replication factor counts until they are gone. It returns nil if there are still too few, or if none is
// available.
func (c *Controller) placeReplicas(spec placement.Spec) [][]int32 {
	available := slices.DeleteFunc(c.availableBrokers(), c.isBeingRemoved)
	preferred := slices.DeleteFunc(slices.Clone(available), func(b int32) bool { return c.diagnosis.Unfit(b) || c.isDrained(b) })
	if len(preferred) == 0 {
		preferred = available
	}
	fallback := without(available, preferred)
	if spec.Replicas > len(available) { // add those that are down
		isRetired := func(b int32) bool { return c.isBeingRemoved(b) || (c.isDrained(b) && !c.isAvailable(b)) }
		fallback = slices.DeleteFunc(without(c.knownBrokers(), preferred), isRetired)
	}
	if spec.Replicas > len(preferred)+len(fallback) { // add the retired ones
		fallback = without(c.knownBrokers(), preferred)
	}
	if len(preferred) == 0 || spec.Replicas > len(preferred)+len(fallback) {
		return nil
	}

	spec.Brokers = preferred
	spec.Racks = c.racks(preferred)
	spec.Dead = fallback // used only for the replicas that spec.Brokers cannot hold
	return placement.RoundRobin(spec, c.cfg.Rand)
}

func (c *Controller) isLive(broker int32) bool { _, ok := c.liveIncarnations[broker]; return ok }

// isKnown reports whether a broker is or has been registered.
func (c *Controller) isKnown(broker int32) bool {
	return c.isLive(broker) || c.znodeExists(zklayout.IncarnationPath(broker))
}

// isBeingRemoved reports whether a broker is being taken out of the cluster for good.
func (c *Controller) isBeingRemoved(broker int32) bool {
	return c.znodeExists(zklayout.LeavingPath(broker))
}

// isDrained reports whether a client has drained a broker since that broker's last start.
func (c *Controller) isDrained(broker int32) bool { return c.znodeExists(zklayout.DrainedPath(broker)) }

// takesReplicas reports whether a request may name a broker for a new replica.
func (c *Controller) takesReplicas(broker int32) bool {
	return c.isKnown(broker) && !c.isBeingRemoved(broker)
}

// knownBrokers returns the brokers for which isKnown holds, ascending.
func (c *Controller) knownBrokers() []int32 {
	all := slices.Collect(maps.Keys(c.liveIncarnations))
	for path := range c.znodeVersions {
		if ref := zklayout.ParsePath(path); ref.Kind == zklayout.KindIncarnation && !c.isLive(ref.Broker) {
			all = append(all, ref.Broker)
		}
	}
	slices.Sort(all)
	return all
}

// availableBrokers returns the brokers for which isAvailable holds, ascending.
func (c *Controller) availableBrokers() []int32 {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.liveIncarnations)), func(b int32) bool { return !c.isAvailable(b) })
}

// racks returns the brokers' racks, or nil unless all of them have one.
func (c *Controller) racks(brokers []int32) map[int32]string {
	racks := make(map[int32]string, len(brokers))
	for _, b := range brokers {
		racks[b] = c.rackOf[b]
		if racks[b] == "" {
			return nil
		}
	}
	return racks
}

// checkAssignment validates an assignment from a client. It may name known brokers that are dead, but each partition
// needs one live replica.
func checkAssignment(assignment [][]int32, replicas int, known, live func(int32) bool) (kerr.Code, string) {
	for p, r := range assignment {
		if text := checkBrokers(p, r, known); text != "" {
			return kerr.InvalidReplicaAssignment, text
		}
		if len(r) != replicas {
			return kerr.InvalidReplicaAssignment, fmt.Sprintf("partition %d has %d replicas, another %d", p, len(r), replicas)
		}
		if !slices.ContainsFunc(r, live) {
			return kerr.InvalidReplicaAssignment, fmt.Sprintf("partition %d names brokers %v, none of which is available", p, r)
		}
	}
	return kerr.None, ""
}

// checkBrokers validates the replicas of one partition.
func checkBrokers(p int, replicas []int32, known func(int32) bool) string {
	if len(replicas) == 0 {
		return fmt.Sprintf("partition %d has no replica", p)
	}
	for i, b := range replicas {
		if slices.Contains(replicas[:i], b) {
			return fmt.Sprintf("partition %d names broker %d twice", p, b)
		}
		if !known(b) {
			return fmt.Sprintf("partition %d names broker %d, which has never been registered", p, b)
		}
	}
	return ""
}
