package broker

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api"
	"github.com/vivarium-go/vivarium/mq/internal/controller"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// Reassign implements api.Placement.
func (a *brokerAdmin) Reassign(ctx context.Context, topic string, partition int32, replicas []int32, keepFactor bool) api.Outcome {
	session := a.b.session.Load()
	if session == nil {
		return api.Outcome{Code: kerr.NotController}
	}
	img := a.Image()
	for _, id := range slices.Concat(img.BrokerIDs(), replicas) {
		if can, known := img.Abilities[id]; replicas != nil && !can.Reassignments && (known || img.Brokers[id] != nil) {
			return api.Outcome{Code: kerr.UnsupportedVersion, Text: fmt.Sprintf("broker %d runs a release without reassignments", id)}
		}
	}
	move := controller.Move{TopicPartition: controller.TopicPartition{Topic: topic, Partition: partition}, Replicas: replicas, KeepFactor: keepFactor}
	out := outcome(session.ctrl.ask(ctx, func(c *controller.Controller, token uint64) { c.Reassign(token, move) }))
	if out.Code == kerr.None {
		ctx, cancel := context.WithTimeout(ctx, imageLag)
		defer cancel()
		_ = a.b.image.await(ctx, func(img *meta.Image) bool {
			t, p := img.Topics[topic], img.Partition(topic, partition)
			if p == nil {
				return true
			}
			if replicas == nil {
				return len(t.Adding[partition])+len(t.Removing[partition]) == 0
			}
			return slices.Equal(p.Replicas, slices.Concat(replicas, t.Removing[partition]))
		})
	}
	return out
}

// LogDirs implements api.Placement.
func (a *brokerAdmin) LogDirs(wanted func(string, int32) bool) []kmsg.DescribeLogDirsResponseDir {
	all := slices.DeleteFunc(a.b.host.partitions(), func(p *localReplica) bool { return !wanted(p.topic, p.key.index) })
	slices.SortFunc(all, func(p, q *localReplica) int {
		return cmp.Or(cmp.Compare(p.topic, q.topic), cmp.Compare(p.key.index, q.key.index))
	})
	dirs := make([]kmsg.DescribeLogDirsResponseDir, len(a.b.disks.all))
	for i, d := range a.b.disks.all {
		dirs[i].Default()
		if dirs[i].Dir = d.label; d.failure() != nil {
			dirs[i].ErrorCode = int16(kerr.KafkaStorageError)
		}
	}
	for _, p := range all {
		dir := &dirs[slices.Index(a.b.disks.all, p.disk.Load())]
		if dir.ErrorCode != 0 {
			continue
		}
		if n := len(dir.Topics); n == 0 || dir.Topics[n-1].Topic != p.topic {
			dir.Topics = append(dir.Topics, kmsg.DescribeLogDirsResponseDirTopic{Topic: p.topic})
		}
		t := &dir.Topics[len(dir.Topics)-1]
		t.Partitions = append(t.Partitions, kmsg.DescribeLogDirsResponseDirTopicPartition{Partition: p.key.index, Size: p.log.StoredSize()})
	}
	return dirs
}
