package broker

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/controller"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// meetBrokers waits until the image, and with it the controller, has every broker that registered before the call. A program that has seen its
// third broker start expects three replicas, and the news of that start may be slower than the program's request.
func (a *brokerAdmin) meetBrokers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, imageLag)
	defer cancel()
	session := a.b.session.Load()
	if session == nil || session.zk.Sync(ctx, layout.BrokerIDsPath) != nil {
		return
	}
	names, _, _ := session.zk.Children(ctx, layout.BrokerIDsPath)
	_ = a.b.image.await(ctx, func(img *meta.Image) bool {
		names = slices.DeleteFunc(names, func(name string) bool {
			id, err := strconv.ParseInt(name, 10, 32)
			return err != nil || img.Brokers[int32(id)] != nil
		})
		return len(names) == 0
	})
}

// Reassign implements backend.Placement.
func (a *brokerAdmin) Reassign(ctx context.Context, topic string, partition int32, replicas []int32, keepFactor bool) backend.Outcome {
	session := a.b.session.Load()
	if session == nil {
		return backend.Outcome{Code: kerr.NotController}
	}
	if slices.ContainsFunc(replicas, func(id int32) bool { return a.Image().Brokers[id] == nil }) {
		a.meetBrokers(ctx)
	}
	img := a.Image()
	for _, id := range slices.Concat(img.BrokerIDs(), replicas) {
		if can, known := img.Abilities[id]; replicas != nil && !can.Reassignments && (known || img.Brokers[id] != nil) {
			return backend.Outcome{Code: kerr.UnsupportedVersion, Text: fmt.Sprintf("broker %d runs a release without reassignments", id)}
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
