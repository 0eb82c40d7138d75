package replicahost

import (
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
)

// setAsideRetry is the pause after records could not be set aside: each attempt may fill the disk.
const setAsideRetry = 10 * time.Second

// errSetAsideLater is returned until setAsideRetry has passed.
var errSetAsideLater = errors.New("records are set aside later")

// prepareTruncation does what has to be durable before a follower's log is truncated or reset. The log is locked.
func (p *Replica) prepareTruncation(action replicastate.Action) error {
	if time.Now().Before(p.setAsideAfter) {
		return errSetAsideLater
	}
	if err := p.lowerWatermark(); err != nil || !action.SetAside {
		return err
	}

	tail := setaside.Tail{Topic: p.key.Topic, Partition: p.key.Index, From: max(action.AsideFrom, p.log.LogStart()), End: p.log.LEO()}
	end, err := p.setTailAside(p.log, tail)
	if err == nil && end < tail.End {
		p.host.log.Error("the rest of these records is deleted: it exceeds log.set.aside.bytes",
			"topic", p.topic, "partition", p.key.Index, "from", tail.From, "end", tail.End, "kept below", end)
	}
	return err
}

// setTailAside writes records that the leader lacks to a file, and returns the offset at which the file ends. The log
// is locked.
func (p *Replica) setTailAside(from setaside.Log, tail setaside.Tail) (end int64, err error) {
	saved, err := p.dir.Load().Aside().Save(from, tail, time.UnixMilli(p.host.cfg.Clock.Now()))
	if p.reportDamage(err) { // the repair sets aside the records that are intact
		return 0, err
	}
	log := p.host.log.With("topic", p.topic, "partition", p.key.Index, "from", tail.From, "end", tail.End)
	if err != nil {
		p.setAsideAfter = time.Now().Add(setAsideRetry)
		log.Error("records that the leader lacks cannot be set aside: this replica keeps them, and stays out of sync", "err", err)
		return 0, errSetAsideLater
	}

	p.host.setAside.Add(saved.Records)
	log.Error("dropping records that the leader lacks and that may have been acknowledged: they are set aside",
		"records", saved.Records, "to read them", "vivarium dump-log --print-data-log --files "+saved.Path)
	for _, name := range saved.Evicted {
		p.host.log.Warn("deleted older records that were set aside, for log.set.aside.bytes", "file", name)
	}
	return saved.End, nil
}

// logComparison tells the operator what a comparison of logs has found, if the write is the outcome of one.
func (p *Replica) logComparison(w *replicastate.StateWrite) {
	log, index := p.host.log, p.key.Index
	switch w.Reason {
	case replicastate.Yield:
		log.Info("another replica has a better log, and takes over", "topic", p.topic, "partition", index, "best", w.State.ISR, "end here", p.log.LEO())
	case replicastate.Overrule:
		log.Warn("a partition goes on without having compared all replicas: these set aside what the leader lacks",
			"topic", p.topic, "partition", index, "overruled", w.State.Overruled)
	case replicastate.Await:
		log.Error("a partition is offline: this replica lacks records, and waits for a replica that may have them",
			"topic", p.topic, "partition", index, "end", p.log.LEO(), "to go on without them", electAdvice(p.topic, index))
	case replicastate.Abandon:
		log.Error("a partition is offline: all its replicas have lost records", "topic", p.topic, "partition", index,
			"best", w.State.ISR, "to accept it as it is", electAdvice(p.topic, index))
	}
}

// logLost reports a replica whose log ends below its saved high watermark.
func (h *Host) logLost(p *Replica, acknowledged int64, only bool) {
	d := p.dir.Load()
	log := h.log.With("topic", p.topic, "partition", p.key.Index, "end", p.log.LEO(), "acknowledged below", acknowledged, "dir", d.PartitionDir(p.key))
	if only {
		log.Error("a replica has lost acknowledged records, and there is no other one", "to keep what is whole, stop the broker and run", d.RepairAdvice())
	} else {
		log.Error("a replica has lost acknowledged records: it does not lead, and copies them from a replica that has them")
	}
}

// electAdvice returns the command with which an operator accepts a loss.
func electAdvice(topic string, index int32) string {
	return fmt.Sprintf("vivarium elect -type unclean %s %d", topic, index)
}
