package admin

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
)

// DescribeSingleCopies names the topics that have one replica only because the cluster has two brokers and not three.
// It returns "" if there are none.
func (a *Admin) DescribeSingleCopies() string {
	img := a.Image()
	if !a.cfg.Owner.IsStandalone() || len(undrained(img)) != 2 {
		return ""
	}
	isSingle := func(p metadata.Partition) bool { return len(p.Replicas) == 1 }
	names := slices.DeleteFunc(img.TopicNames(), func(name string) bool {
		t := img.Topics.Get(name)
		return img.Deleting[name] || !takesLateReplicas(a.cfg, t) || !slices.ContainsFunc(t.Partitions, isSingle)
	})
	if len(names) == 0 {
		return ""
	}

	const namesMax = 20
	list := strings.Join(names[:min(len(names), namesMax)], ", ")
	if len(names) > namesMax {
		list += fmt.Sprintf(" and %d more", len(names)-namesMax)
	}
	return "the cluster has two brokers, so these topics keep one copy: " + list +
		". Start a third broker, or add a replica with vivarium reassign-partitions (Client.Reassign)"
}

// DescribeUnderMinInsync tells the operator about the cluster's partitions that have a leader, but too few in-sync
// replicas to accept writes. It returns "" if there are none.
func (a *Admin) DescribeUnderMinInsync() string {
	img := a.Image()
	var first string
	count := 0
	missing := map[int32]bool{} // the brokers whose replicas are out of sync
	for _, name := range img.TopicNames() {
		t := img.Topics.Get(name)
		for i := range int32(len(t.Partitions)) {
			p := &t.Partitions[i]
			degraded := len(p.State.ISR) < t.Factor(i) && img.Leader(p) >= 0 && !img.Deleting[name]
			if !degraded || len(p.State.ISR) >= a.cfg.PartitionSettings(img, t, t.Factor(i)).MinInsync {
				continue
			}
			count++
			if count == 1 {
				first = fmt.Sprintf("%s-%d", name, i)
			}
			for _, id := range p.Replicas {
				if !slices.Contains(p.State.ISR, id) {
					missing[id] = true
				}
			}
		}
	}
	if count == 0 {
		return ""
	}

	retire := "drain it with Client.DrainBroker"
	if a.cfg.Owner.IsNode != nil {
		retire = "run vivarium remove-node"
	}
	return fmt.Sprintf("partition %s (the first of %d) refuses writes with acks=all, because it has fewer in-sync replicas than "+
		"min.insync.replicas: start the brokers %v, or check their health if they run. If one will not return, %s",
		first, count, slices.Sorted(maps.Keys(missing)), retire)
}
