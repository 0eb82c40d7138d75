package health

import (
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A broker's ZooKeeper session has lapsed if it has gone unconfirmed for so long that other brokers may have taken
// over. A leader may then be suspended: it keeps its role, but refuses clients. This file tells each replica's state
// machine (its core) of lapses and stalled disks, and derives the metadata that sends clients elsewhere.

// clientView is what a broker whose session has lapsed tells clients about the cluster.
type clientView struct {
	source  *metadata.Image // the image from which this view was derived
	image   *metadata.Image
	dismiss bool // close a client's connection, so that it asks another broker
}

// ClientImage returns the image for responses that tell clients where to go. While the session has lapsed, suspended
// partitions have no leader in it. If other brokers probably know better, dismiss is set: the caller then closes the
// connection, and the image may lack this broker.
func (w *Watchdog) ClientImage() (img *metadata.Image, dismiss bool) {
	img = w.cfg.View.Image()
	if v := w.clients.Load(); v != nil && v.source == img {
		return v.image, v.dismiss
	}
	return img, false
}

// visit tells every replica the state of the session and of its disk. It locks no log, because a write to a hung disk
// may hold that lock.
func (w *Watchdog) visit() {
	all := w.cfg.Replicas()
	img := w.cfg.View.Image()
	anyDiskStalled := w.disks.stalled()
	suspended := map[zklayout.ID][]int32{}
	led := 0              // the partitions that the broker still serves as their leader
	servingOnStalled := 0 // the replicas on stalled disks that still serve clients

	for _, p := range all {
		onStalledDisk := w.disks.faultOf(p.Dir()) == zklayout.DiskStalled
		p.WithCore(func(c *replicastate.Replica) {
			if w.session.lapsed {
				c.Lapse(w.session.unconfirmed, onStalledDisk)
			} else {
				c.Renew()
			}
			if anyDiskStalled {
				showUnappliedState(c, p.Key(), img)
			}

			leads := c.Role().Kind == replicastate.Leader && !c.Suspended()
			if c.Suspended() {
				suspended[p.Key().Topic] = append(suspended[p.Key().Topic], p.Key().Index)
			}
			if leads {
				led++
			}
			if onStalledDisk && (leads || c.FollowsInSync()) {
				servingOnStalled++
			}
		})
	}

	w.RepeatFetches() // lets the leaders of idle partitions see which followers still fetch
	w.publishClientView(img, suspended, led)
	// If a replica on a stalled disk has just stopped serving, requests may still be blocked in calls of that disk.
	// They can get no response, so closing the connections is the only way to send their clients elsewhere.
	if anyDiskStalled && servingOnStalled < w.servingOnStalled {
		w.cfg.Disconnect()
	}
	w.servingOnStalled = servingOnStalled
}

// showUnappliedState shows a core its partition's state in the image, which a hung disk may keep the broker from
// applying. A leader that has been replaced then suspends itself.
func showUnappliedState(c *replicastate.Replica, key logdir.Key, img *metadata.Image) {
	if img.Tombstones[key.Topic] != nil { // a deletion counts as a state that is newer than any other
		c.Foresee(zklayout.PartitionState{LeaderEpoch: math.MaxInt32}, math.MaxInt32)
		return
	}
	t := img.TopicByID(key.Topic)
	if t == nil || int(key.Index) >= len(t.Partitions) {
		return
	}
	if p := t.Partitions[key.Index]; p.Version >= 0 { // negative: no state znode
		c.Foresee(p.State, p.Version)
	}
}

// publishClientView publishes the clientView. If the whole ensemble is down, no broker knows better than this one, and
// clients stay. led counts the partitions that the broker still serves.
func (w *Watchdog) publishClientView(img *metadata.Image, suspended map[zklayout.ID][]int32, led int) {
	if !w.session.lapsed {
		w.clients.Store(nil)
		return
	}

	// unlisted: another broker's metadata lacks this one. alone: none of the other brokers responds.
	unlisted, alone := w.links.isolation()
	othersKnowBetter := unlisted || alone || w.isolatedByStall(img)
	v := &clientView{source: img, image: img.WithoutLeaders(suspended), dismiss: othersKnowBetter}
	if unlisted || (othersKnowBetter && led == 0) {
		v.image = v.image.WithoutBroker(w.self)
	}
	w.clients.Store(v)
}
