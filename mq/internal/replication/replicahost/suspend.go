package replicahost

import (
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
)

// clientView is what a broker whose session has lapsed tells clients about the cluster.
type clientView struct {
	of, image *metadata.Image
	dismiss   bool
}

// ClientImage returns the image for responses that tell clients where to go. While the session has lapsed, suspended
// partitions have no leader in it. If other brokers probably know better, dismiss is set: the caller then closes the
// connection, and the image may lack this broker.
func (h *Host) ClientImage() (img *metadata.Image, dismiss bool) {
	img = h.view.Image()
	if v := h.vitals.clients.Load(); v != nil && v.of == img {
		return v.image, v.dismiss
	}
	return img, false
}

// visit lets every replica act on the diagnosis and the session. It takes no log's lock, which a disk may hold.
func (w *watchdog) visit() {
	all := w.All()
	img, stalled := w.view.Image(), w.diskFault() == zklayout.DiskStalled
	suspended, led, servedHung := map[zklayout.ID][]int32{}, 0, 0
	for _, p := range all {
		own := w.faultOfDir(p.dir.Load()) == zklayout.DiskStalled
		p.with(func(c *replicastate.Replica) {
			if w.lapsed {
				c.Lapse(w.unconfirmed, own)
			} else {
				c.Renew()
			}
			if stalled {
				p.foresee(c, img)
			}
			leads := c.Role().Kind == replicastate.Leader && !c.Suspended()
			if c.Suspended() {
				suspended[p.key.Topic] = append(suspended[p.key.Topic], p.key.Index)
			}
			if leads {
				led++
			}
			if own && (leads || c.FollowsInSync()) {
				servedHung++
			}
		})
	}
	w.vitals.round.Add(1)
	w.showClients(img, suspended, led)
	if stalled && servedHung < w.servedHung {
		w.Unblock() // requests that are inside the disk's calls cannot be answered
	}
	w.servedHung = servedHung
}

// foresee shows the core the partition's state in the image, which the host's loop may be unable to apply.
func (p *Replica) foresee(c *replicastate.Replica, img *metadata.Image) {
	t := img.TopicByID(p.key.Topic)
	if img.Tombstones[p.key.Topic] != nil {
		c.Foresee(zklayout.PartitionState{LeaderEpoch: math.MaxInt32}, math.MaxInt32)
	} else if t != nil && int(p.key.Index) < len(t.Partitions) && t.Partitions[p.key.Index].Version >= 0 {
		c.Foresee(t.Partitions[p.key.Index].State, t.Partitions[p.key.Index].Version)
	}
}

// showClients publishes the clientView. If the whole ensemble is down, no broker knows better than this one, and
// clients stay. led counts the partitions that the broker still serves.
func (w *watchdog) showClients(img *metadata.Image, suspended map[zklayout.ID][]int32, led int) {
	if !w.lapsed {
		w.vitals.clients.Store(nil)
		return
	}
	expelled, alone := w.links.standing()
	v := &clientView{of: img, image: img.WithoutLeaders(suspended), dismiss: expelled || alone || w.strandedByStall(img)}
	if expelled || (v.dismiss && led == 0) {
		v.image = v.image.WithoutBroker(w.self)
	}
	w.vitals.clients.Store(v)
}

// announce tells the coordinators the role that the log is in; a suspended leader counts as waiting. Only a caller that
// has locked the log announces a leader, so that no append of an earlier coordinator is under way.
func (p *Replica) announce(logLocked bool) {
	p.announcing.Lock()
	defer p.announcing.Unlock()
	p.mu.Lock()
	role, closed, leads := p.mu.applied, p.mu.closed, p.leads.Load()
	p.mu.Unlock()
	if role.Kind == replicastate.Leader && !leads {
		role = replicastate.Role{Kind: replicastate.Waiting, Leader: zklayout.NoLeader, Epoch: role.Epoch}
	}
	if !closed && (logLocked || role.Kind != replicastate.Leader) {
		p.host.RoleChanged(p, role)
	}
	// Where brokers are restarted in turn, none may ever lead at the time of its check.
	if role.Kind == replicastate.Leader && p.retentionOwed.Swap(false) {
		p.host.retainSoon(p)
	}
}

// announceSuspension follows the beginning or the end of a suspension.
func (p *Replica) announceSuspension() {
	if !p.leads.Load() {
		p.announce(false)
		return
	}
	p.host.wg.Go(func() {
		p.lockLog()
		defer p.unlockLog()
		p.announce(true)
	})
}

// bypassed reports whether work that the broker's directories share must pass over the replica, since its disk hangs.
func (p *Replica) bypassed() bool { return p.dir.Load().Hung() && p.host.dirs.Several() }

// turnsAway reports whether requests must not even try a replica that does not lead: it is suspended, or they might
// wait for its disk.
func (p *Replica) turnsAway() bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.core.Suspended() || (!p.leads.Load() && p.dir.Load().Hung())
}
