package controller

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Leadership follows the ability to serve (R18). A broker whose disk or links fail says so in its report, and
// zklayout.Diagnose tells from all reports who is sick. Then
//
//   - the controller moves each partition that a sick broker cannot lead to an in-sync replica that can. Without one
//     nothing moves, so leadership never goes in circles;
//   - a healthy broker replaces a sick controller;
//   - neither a preferred election nor a new topic gives a sick broker leadership.
//
// The elections are clean ones, so a wrong report costs no acknowledged record. The controller leaves the sick broker
// in the ISR: the leader knows min.insync.replicas, and decides whether the partition is better off without it.

// resignations is what a broker knows about the health of all brokers.
type resignations struct {
	reports   map[int32]zklayout.Report // as their znodes have them
	diagnosis zklayout.Diagnosis
	own       zklayout.Report // what this broker has to say
	sparing   bool            // see Spare
}

// Report sets what this broker has to say about its disks and links. The core keeps the broker's znode so, while the
// broker is registered in that incarnation and every live broker knows reports. It keeps r's slices and map.
func (c *Controller) Report(r zklayout.Report) {
	if c.own.Disk == zklayout.DiskStalled && r.Disk != zklayout.DiskStalled {
		c.enqueueAll() // handOver has held back
	}
	if !r.Equal(c.own) {
		c.own, c.stirred, c.setbacks = r, true, 0
	}
}

// Spare sets whether brokers with stalled disks keep their partitions and the controller for now, because this broker's
// disk has just been slow too.
func (c *Controller) Spare(sparing bool) {
	if c.sparing && !sparing && !c.diagnosis.Empty() {
		c.stirred = true
		c.enqueueAll()
	}
	c.sparing = sparing
}

// spares reports whether Spare holds for a sick broker. While this broker's own disk stalls, stricter rules do.
func (c *Controller) spares(broker int32) bool {
	return c.sparing && c.own.Disk != zklayout.DiskStalled && c.diagnosis.Disk(broker) == zklayout.DiskStalled && !c.diagnosis.Blamed(broker)
}

// showReport takes a report's znode. One that cannot be read is void, and its broker replaces it.
func (c *Controller) showReport(broker int32, data []byte) error {
	r, err := zklayout.DecodeReport(data)
	if err != nil {
		r.Incarnation = zklayout.NoIncarnation
	}
	c.reports[broker] = r
	c.diagnose()
	return err
}

// diagnose follows a change of a report or a registration.
func (c *Controller) diagnose() {
	before := c.diagnosis
	c.diagnosis, c.stirred, c.setbacks = zklayout.Diagnose(c.reports, c.brokers), true, 0
	if !before.Equal(&c.diagnosis) {
		c.enqueueAll()
	}
}

// planReport starts the write that makes this broker's report true. It returns false if none is due.
func (c *Controller) planReport() bool {
	path := zklayout.ReportPath(c.cfg.Broker)
	if incarnation, ok := c.brokers[c.cfg.Broker]; !ok || incarnation != c.own.Incarnation || c.reads[path] > 0 {
		return false
	}
	wanted := !c.own.Empty()
	for b := range c.brokers {
		wanted = wanted && c.features[b].Resignations
	}
	var op zklayout.Op
	switch m, exists := c.seen[path]; {
	case wanted && !exists:
		op = zklayout.Create(path, zklayout.EncodeReport(c.own))
	case wanted && !c.own.Equal(c.reports[c.cfg.Broker]):
		op = zklayout.Set(path, zklayout.EncodeReport(c.own), m.version)
	case !wanted && exists:
		op = zklayout.Delete(path, m.version)
	default:
		return false
	}
	c.writing = true
	c.send("report", pending{failover: true, ops: []zklayout.Op{op}})
	return true
}

// relieves reports whether this broker should replace the controller because only that one is sick.
func (c *Controller) relieves() bool {
	if c.own.Disk == zklayout.DiskStalled && c.diagnosis.Disk(c.cfg.Broker) == "" { // its report is on its way
		return false
	}
	old := c.entry.Broker
	if c.spares(old) {
		return false
	}
	return c.diagnosis.Sick(old) && !c.diagnosis.Sick(c.cfg.Broker) && !c.Suspected() && c.controls(old)
}

// able reports whether a broker's health allows it to lead a partition.
func (c *Controller) able(broker int32, t *topic, n int32) bool {
	return c.diagnosis.Leads(broker, t.value.ID, n)
}

// handOver elects a healthy in-sync replica in place of a sick leader. It gives no reason if there is nothing to do.
func (c *Controller) handOver(t *topic, n int32) (zklayout.PartitionState, string) {
	s := t.parts[n].state
	if c.able(s.Leader, t, n) {
		return s, ""
	}
	if c.spares(s.Leader) {
		return s, ""
	}
	healthy := slices.DeleteFunc(slices.Clone(t.value.Replicas[n]), func(b int32) bool { return !c.able(b, t, n) })
	if c.own.Disk == zklayout.DiskStalled {
		// All disks may have stalled, the ensemble's too, which delays the reports. A broker that is really healthy
		// replaces this controller, and then takes over.
		healthy = slices.DeleteFunc(healthy, func(b int32) bool { return !c.diagnosis.Sick(b) })
	}
	leader, ok := c.eligible(s, healthy)
	if !ok {
		return s, ""
	}
	return c.elect(s, leader), fmt.Sprintf("broker %d leads for sick broker %d", leader, s.Leader)
}

// fitFirst returns brokers in their order, but the unfit ones last.
func (c *Controller) fitFirst(brokers []int32) []int32 {
	if c.diagnosis.Empty() {
		return brokers
	}
	fit := slices.DeleteFunc(slices.Clone(brokers), c.diagnosis.Unfit)
	return append(fit, without(brokers, fit)...)
}
