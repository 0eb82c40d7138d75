package replicahost

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
)

// setAsideRetry is the pause after records could not be set aside: each attempt may fill the disk.
const setAsideRetry = 10 * time.Second

// errSetAsideLater is returned until setAsideRetry has passed.
var errSetAsideLater = errors.New("records are set aside later")

// tailSaver sets aside the records that a follower is about to truncate, and that may have been acknowledged. The lock
// of the replica's log guards it.
type tailSaver struct {
	topic        string
	log          *slog.Logger
	clock        *clock.Clock
	total        *atomic.Int64 // how many records the broker has set aside
	reportDamage func(error) bool

	retryAt   time.Time // when to try again after a failure
	lastSaved tailID    // by prepareTruncation
}

// tailID identifies the records at the end of a partition's log.
type tailID struct {
	from, end int64
	lastEpoch int32
}

// paused reports whether an attempt has failed lately. The log must not be truncated meanwhile.
func (s *tailSaver) paused() bool { return time.Now().Before(s.retryAt) }

// save writes records that the leader lacks to a file, and returns the offset at which the file ends.
func (s *tailSaver) save(d *logdir.Dir, from setaside.Log, tail setaside.Tail) (end int64, err error) {
	saved, err := d.Aside().Save(from, tail, time.UnixMilli(s.clock.Now()))
	if s.reportDamage(err) { // the repair sets aside the records that are intact
		return 0, err
	}
	log := s.log.With("topic", s.topic, "partition", tail.Partition, "from", tail.From, "end", tail.End)
	if err != nil {
		s.retryAt = time.Now().Add(setAsideRetry)
		log.Error("records that the leader lacks cannot be set aside: this replica keeps them, and stays out of sync", "err", err,
			"cure", logdir.DiskCure)
		return 0, errSetAsideLater
	}

	if saved.Omitted > 0 {
		log.Error("records below the leader's log start offset, which the leader may never have had, are deleted: they exceed log.set.aside.bytes",
			"deleted below", tail.From+saved.Omitted)
	}
	if saved.Path == "" {
		return saved.End, nil
	}

	s.total.Add(saved.Records)
	log.Error("dropping records that the leader lacks and that may have been acknowledged: they are set aside",
		"records", saved.Records, "cure", "to read them, run vivarium dump-log --print-data-log --files "+escape.ShellWord(saved.Path))
	for _, name := range saved.Evicted {
		s.log.Warn("deleted older records that were set aside, for log.set.aside.bytes", "file", name)
	}
	return saved.End, nil
}
