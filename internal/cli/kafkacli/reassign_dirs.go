package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// This file has the part of reassign-partitions that moves replicas between the log directories of one broker. While a
// replica moves, its copy in the new directory is called the future replica.

// replicaName names a broker's replica of a partition.
type replicaName struct {
	mq.TopicPartition
	broker int32
}

func (r replicaName) String() string {
	return fmt.Sprint(partitionText(r.TopicPartition), "-", r.broker)
}

// replicaDirs maps replicas to log directories.
type replicaDirs map[replicaName]string

func (d replicaDirs) sorted() []replicaName {
	return slices.SortedFunc(maps.Keys(d), func(a, b replicaName) int {
		return cmp.Or(cmp.Compare(a.broker, b.broker), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
}

func (d replicaDirs) brokers() (ids []int32) {
	for _, r := range d.sorted() {
		ids = append(ids, r.broker)
	}
	return slices.Compact(ids)
}

// dirMoves has the directories that a plan names, and the replicas' current and future directories on those brokers.
type dirMoves struct {
	plan, current, future replicaDirs
}

// readDirs describes the log directories of the live brokers for which the plan names any. With --execute, the plan's
// directories must be online.
func (m *mover) readDirs() error {
	d := &m.dirs
	d.current = replicaDirs{}
	d.future = replicaDirs{}
	online := map[int32][]string{}
	for _, id := range d.plan.brokers() {
		if !slices.Contains(m.liveBrokers, id) {
			continue
		}
		dirs, err := m.c.client.LogDirs(m.c.stepContext(), id)
		if err != nil {
			return err
		}
		for _, dir := range dirs {
			if dir.Err == nil {
				online[id] = append(online[id], dir.Path)
			}
			for tp, r := range dir.Replicas {
				if r.Future {
					d.future[replicaName{tp, id}] = dir.Path
				} else {
					d.current[replicaName{tp, id}] = dir.Path
				}
			}
		}
	}

	for _, r := range d.plan.sorted() {
		mustBeOnline := m.c.hasFlag("execute") && slices.Contains(m.liveBrokers, r.broker)
		if dirs := online[r.broker]; mustBeOnline && !slices.Contains(dirs, d.plan[r]) {
			return fmt.Errorf("%s cannot move to %q: the directories that broker %d has online are %q", partitionText(r.TopicPartition), d.plan[r], r.broker, dirs)
		}
	}
	return nil
}

// moveDirs starts moves between directories.
func (m *mover) moveDirs(to replicaDirs) error {
	c := m.c
	began := time.Now()
	for _, r := range to.sorted() {
		if err := m.startDirMove(r, to[r], began); err != nil {
			return err
		}
		c.printf("Successfully started moving log directory to %s for replica %s with broker %d \n", to[r], partitionText(r.TopicPartition), r.broker)
	}
	return nil
}

// startDirMove retries while the broker does not know its new replica yet, until --timeout after began.
func (m *mover) startDirMove(r replicaName, dir string, began time.Time) error {
	for {
		ctx := m.c.stepContext()
		err := m.c.client.MoveToLogDir(ctx, r.broker, r.TopicPartition, dir)
		if !errors.Is(err, mq.ErrReplicaNotAvailable) {
			return err
		}
		timedOut := time.Since(began).Milliseconds() >= m.c.flagNumber("timeout", 10_000)
		if timedOut || retry.Sleep(ctx, 100*time.Millisecond) != nil {
			return err
		}
	}
}

// verifyDirs prints how far the moves are, and reports whether one is under way.
func (m *mover) verifyDirs() (moving bool) {
	c, d := m.c, &m.dirs
	if len(d.plan) == 0 {
		c.printf("\n")
	}

	for _, r := range d.plan.sorted() {
		name := partitionText(r.TopicPartition)
		target := d.plan[r]
		moving = moving || d.future[r] != ""
		switch {
		case d.current[r] == "":
			c.printf("Partition %s is in no directory that broker %d has online.\n", name, r.broker)
		case d.future[r] == target:
			c.printf("Reassignment of replica %s is still in progress.\n", r)
		case d.future[r] != "":
			c.printf("Partition %s on broker %d is being moved to log dir %s instead of %s.\n", name, r.broker, d.future[r], target)
		case d.current[r] == target:
			c.printf("Reassignment of replica %s completed successfully.\n", r)
		default:
			c.printf("Partition %s on broker %d is not being moved from log dir %s to %s.\n", name, r.broker, d.current[r], target)
		}
	}
	return moving
}

// cancelDirs moves replicas back to their current directories, except those that the cancelled reassignment removes.
func (m *mover) cancelDirs() error {
	back := replicaDirs{}
	for r := range m.dirs.plan {
		underWay := m.dirs.future[r] != "" && m.dirs.current[r] != ""
		removedByCancel := slices.Contains(m.moving[r.TopicPartition].adding, r.broker)
		if underWay && !removedByCancel {
			back[r] = m.dirs.current[r]
		}
	}
	if len(back) == 0 {
		m.c.printf("None of the specified partition moves are active.%s", ifReleaseAtLeast[escapedText](m.c, kafka3, "", "\n"))
	}
	return m.moveDirs(back)
}
