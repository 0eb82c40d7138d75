package replicahost

import "fmt"

// A backlog of jobs frees no space before a whole segment is finished, and finishing jobs writes: progress, results,
// dead letters, and what the handlers send. A backlog that filled its disk could never be worked off. So a job queue
// with one replica refuses new jobs while less than an eighth of its size is free. While some of its jobs run, it may
// take half of that room, since their handlers may send follow-ups to the same queue.

const (
	// backlogRoomMax bounds the space that a backlog leaves free.
	backlogRoomMax = 64 << 20
	// roomCheckBytes is how much is appended to a log on a spacious disk before the free space is read again.
	roomCheckBytes = 256 << 10
)

// refusesJobs reports whether a client's records must be refused to leave the backlog its room. It may wait for the
// disk.
func (p *Replica) refusesJobs() bool {
	d, appended := p.dir.Load(), p.traffic.bytesIn.Load()
	if appended < p.roomCheckAt.Load() && d.LastUsable() >= backlogRoomMax {
		return false
	}
	p.roomCheckAt.Store(appended + roomCheckBytes)
	if !p.isOnlyReplicaOfJobs() || d.Hung() {
		return false
	}

	_, free := d.Size()
	return free >= 0 && p.crowdsDisk(free)
}

// describeCrowding says why the replica refuses new jobs, or returns "". It does not wait for the disk.
func (p *Replica) describeCrowding() string {
	free := p.dir.Load().LastUsable()
	if !p.crowdsDisk(free) {
		return ""
	}
	p.shared.upkeep.MeasureSpaceSoon() // for the next call, since no send may come to notice new space
	return fmt.Sprintf("is on a nearly full disk, and refuses new jobs to keep the last %d MiB for finishing its backlog: "+
		"run the queue's workers, or add space", free>>20)
}

// crowdsDisk reports whether so many free bytes are less than the room of the backlog that the replica is part of.
func (p *Replica) crowdsDisk(free int64) bool {
	if free >= backlogRoomMax || !p.isOnlyReplicaOfJobs() {
		return false
	}

	var backlog int64
	for _, part := range p.shared.replicasOf(p.topic) {
		if part.dir.Load() == p.dir.Load() {
			backlog += part.log.Size()
		}
	}
	room := min(backlog/8, backlogRoomMax)
	return free < room/2 || (free < room && !p.shared.upkeep.HasRunningJobs(p.key.Topic))
}

func (p *Replica) isOnlyReplicaOfJobs() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.settings.DeletesFinished && len(p.mu.replicas) == 1
}
