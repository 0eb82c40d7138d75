package replicahost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/zk"
)

// A ZooKeeper ensemble that has lost part of its log has forgotten topics, partitions or leader epochs that are on the
// broker's disk. A starting broker raises such epochs in ZooKeeper. It leaves the files of forgotten topics untouched
// until an operator recovers them. An image is the broker's copy of the metadata in ZooKeeper.

const (
	// epochsSkipped is how far a leader epoch is raised beyond the log's last one. Clients and transaction markers may
	// remember epochs in which the log got no record.
	epochsSkipped = 10_000
	// forgottenNamedMax bounds the topics that Health names. The log names all.
	forgottenNamedMax = 20
)

// knownPartitions returns how many partitions of a topic an image accounts for: all, if the topic is being deleted.
func knownPartitions(img *metadata.Image, id zklayout.ID) int {
	if img.Tombstones[id] != nil {
		return math.MaxInt
	}
	if t := img.TopicByID(id); t != nil {
		return len(t.Partitions)
	}
	return 0
}

// FindForgotten compares the directories with the image. It is for a starting broker, whose files have not changed yet.
func (h *Host) FindForgotten() []logdir.Forgotten {
	img := h.view.Image()
	return h.dirs.Forgotten(func(id zklayout.ID) int { return knownPartitions(img, id) })
}

// forgottenTopics are the topics that have files here, and that the ensemble did not know at the start.
type forgottenTopics struct {
	image func() *metadata.Image

	mu     sync.Mutex
	topics []logdir.Forgotten
}

func (f *forgottenTopics) set(topics []logdir.Forgotten) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.topics = topics
}

// current returns the topics that are still forgotten, and drops the others for good.
func (f *forgottenTopics) current() []logdir.Forgotten {
	img := f.image()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.topics = slices.DeleteFunc(f.topics, func(t logdir.Forgotten) bool { return knownPartitions(img, t.ID) >= t.Partitions })
	return slices.Clone(f.topics)
}

// Forgotten returns the topics that the start found forgotten, without those that the image has shown since.
func (h *Host) Forgotten() []logdir.Forgotten { return h.forgotten.current() }

// IsOnlyBroker reports whether the ensemble knows of no other broker, alive or not.
func (h *Host) IsOnlyBroker() bool {
	for id := range h.view.Image().Features { // dead brokers keep their entries there
		if id != h.self {
			return false
		}
	}
	return true
}

// DescribeForgotten names forgotten topics, and says what the operator can do. It returns "" if there are none.
func (h *Host) DescribeForgotten(topics []logdir.Forgotten) string {
	if len(topics) == 0 {
		return ""
	}

	var names []string
	for _, f := range topics[:min(len(topics), forgottenNamedMax)] {
		names = append(names, f.String())
	}
	if more := len(topics) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}

	text := "ZooKeeper has forgotten " + strings.Join(names, ", ") + ", whose records are on the disk"
	if !h.IsOnlyBroker() {
		return text + ": they stay there, and vivarium dump-log reads them"
	}
	return text + ": stop the process and run " + logdir.RecoverAdvice(cmp.Or(h.cfg.Owner.Root, h.dirs.All()[0].Path()))
}

// raiseEpochs moves each partition's leader epoch beyond that of its log, where the ensemble has fallen behind. A log
// refuses to lead in an earlier epoch.
func (h *Host) raiseEpochs(ctx context.Context, s *zksession.Session, img *metadata.Image) error {
	for _, p := range h.All() {
		if err := h.raiseEpoch(ctx, s, img, p); err != nil {
			return fmt.Errorf("raising the leader epoch of %s-%d: %w", p.topic, p.key.Index, err)
		}
	}
	return nil
}

func (h *Host) raiseEpoch(ctx context.Context, s *zksession.Session, img *metadata.Image, p *Replica) error {
	t, mp := h.assigned(img, p.key) // the image's topic and partition
	logEpoch := p.log.LatestEpoch() // negative if the log has no epoch
	if mp == nil || logEpoch < 0 {
		return nil
	}
	if !mp.HasState() {
		return h.createState(ctx, s, t.Name, p.key.Index, leaderlessBeyond(logEpoch, zklayout.PartitionState{ISR: mp.Replicas}))
	}
	if logEpoch <= mp.State.LeaderEpoch {
		return nil
	}
	_, err := s.AmendState(ctx, t, p.key.Index, func(state zklayout.PartitionState) (_ zklayout.PartitionState, write bool) {
		return leaderlessBeyond(logEpoch, state), logEpoch > state.LeaderEpoch
	})
	return err
}

// leaderlessBeyond returns a copy of state that has no leader, and an epoch well beyond logEpoch.
func leaderlessBeyond(logEpoch int32, state zklayout.PartitionState) zklayout.PartitionState {
	next := state.Clone()
	next.Leader = zklayout.NoLeader
	next.LeaderIncarnation = zklayout.NoIncarnation
	next.LeaderEpoch = int32(min(int64(logEpoch)+epochsSkipped, math.MaxInt32))
	return next
}

// createState gives a partition a state, unless it has got one meanwhile or its topic is gone.
func (h *Host) createState(ctx context.Context, s *zksession.Session, topic string, index int32, state zklayout.PartitionState) error {
	for _, op := range zksession.Ops(h.cfg, []zklayout.Op{
		zklayout.Create(zklayout.PartitionsPath(topic), nil),
		zklayout.Create(zklayout.PartitionPath(topic, index), nil),
		zklayout.Create(zklayout.StatePath(topic, index), zklayout.EncodeState(state)),
	}) {
		_, err := s.ZK.Multi(ctx, op)
		if err != nil && !errors.Is(err, zk.ErrNodeExists) && !errors.Is(err, zk.ErrNoNode) {
			return err
		}
	}
	return nil
}
