package txnhost

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// Readers of committed records wait at an open transaction until its commit or abort marker is in the partition. So a
// transaction is complete only when each of its partitions has the marker or was deleted.
//
// The coordinator sends the marker to the partitions' leaders (writeMarkers), retries where that failed, and then
// reports to the transaction's shard (complete). A coordinator that is fenced or loses the shard stops, and its
// successor writes the markers.
//
// A shard is the loaded state of one partition of __transaction_state. Its epoch is the coordinator's, whereas
// Markers.Epoch is the producer's. Markers.Bumps says that the producer gets a new epoch with each transaction.

const (
	// The pause before failed markers are retried doubles from markerPause to markerPauseMax.
	markerPause, markerPauseMax = 10 * time.Millisecond, time.Second
	// markerWarnAfter is how long markers may keep failing before that is logged.
	markerWarnAfter = 30 * time.Second
)

// markerRequest asks another broker to write a transaction's marker to partitions that it leads.
type markerRequest struct {
	markers          txn.Markers
	coordinatorEpoch int32
	partitions       []txn.Partition
	done             func(txn.Partition, kerr.Code)
}

func (p *markerRequest) Fail(error) {
	for _, part := range p.partitions {
		p.done(part, kerr.NetworkException)
	}
}

// complete writes a transaction's markers in the background, and then reports that to the shard.
func (t *Host) complete(s *txnShard, m txn.Markers) {
	t.markerWriters.Go(func() {
		began, warned := time.Now(), false
		left := m.Partitions
		for failures := 1; ; failures++ {
			var fenced bool
			left, fenced = t.writeMarkers(s.Epoch(), &m, left)
			if fenced || s.Available() != kerr.None {
				return // the next coordinator writes them
			}
			if len(left) == 0 {
				s.Do(func(all *txn.Transactions, now int64) { all.Marked(now, m.ID, m.Producer, m.Epoch) })
				return
			}
			if !warned && time.Since(began) > markerWarnAfter {
				warned = true
				t.cfg.Broker.Logger.Warn("a transaction has ended, but partitions cannot be told: readers of committed records wait there",
					"transactional id", m.ID, "partitions", fmt.Sprint(left),
					"cure", "start the brokers of these partitions that are down")
			}
			_ = retry.Sleep(t.ctx, retry.Backoff{First: markerPause, Max: markerPauseMax}.Delay(failures))
		}
	})
}

// writeMarkers writes a transaction's marker to partitions, and returns those where it failed. fenced says that another
// coordinator has taken over.
func (t *Host) writeMarkers(coordinatorEpoch int32, m *txn.Markers, to []txn.Partition) (left []txn.Partition, fenced bool) {
	type result struct {
		part txn.Partition
		code kerr.Code
	}
	results := make(chan result, len(to))
	done := func(part txn.Partition, code kerr.Code) { results <- result{part, code} }

	img := t.cfg.View.Image()
	remote := map[int32][]txn.Partition{}
	for _, part := range to {
		p := img.Partition(part.Topic, part.Index)
		if p == nil {
			done(part, kerr.UnknownTopicOrPartition)
			continue
		}
		switch leader := img.Leader(p); {
		case leader < 0:
			done(part, kerr.LeaderNotAvailable)
		case leader == t.cfg.Broker.BrokerID:
			t.writeLocalMarker(coordinatorEpoch, m, part, done)
		default:
			remote[leader] = append(remote[leader], part)
		}
	}
	for leader, parts := range remote {
		t.markerSender.Send(leader, &markerRequest{markers: *m, coordinatorEpoch: coordinatorEpoch, partitions: parts, done: done})
	}

	for range to {
		r := <-results
		// A partition that knows a newer producer epoch has got this marker long ago.
		written := r.code == kerr.None || r.code == kerr.InvalidProducerEpoch
		deleted := r.code == kerr.UnknownTopicOrPartition && t.isDeleted(r.part)
		if r.code == kerr.TransactionCoordinatorFenced {
			fenced = true
		} else if !written && !deleted {
			left = append(left, r.part)
		}
	}
	return left, fenced
}

// writeLocalMarker writes a marker to a partition that this broker leads.
func (t *Host) writeLocalMarker(coordinatorEpoch int32, m *txn.Markers, part txn.Partition, done func(txn.Partition, kerr.Code)) {
	p, code := t.cfg.FindPartition(part.Topic, part.Index)
	if p == nil {
		done(part, code)
		return
	}
	marker := batch.Marker{Type: batch.Abort, CoordinatorEpoch: coordinatorEpoch, Timestamp: t.cfg.Broker.Clock.Now()}
	if m.Commit {
		marker.Type = batch.Commit
	}
	p.AppendMarker(m.Producer, m.Epoch, marker, m.Bumps, func(code kerr.Code) { done(part, code) })
}

// isDeleted reports whether a partition's topic was deleted, and perhaps created anew without that partition. It asks
// ZooKeeper, since this broker's image may be stale.
func (t *Host) isDeleted(part txn.Partition) bool {
	session := t.cfg.View.Session()
	if session == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(t.ctx, zksession.CallTimeout)
	defer cancel()
	path := zklayout.TopicPath(part.Topic)
	if err := session.ZK.Sync(ctx, path); err != nil {
		return false
	}
	data, _, err := session.ZK.Get(ctx, path)
	if err != nil {
		return errors.Is(err, zk.ErrNoNode)
	}
	topic, err := zklayout.DecodeTopic(data)
	return err == nil && int(part.Index) >= len(topic.Replicas)
}

const (
	// markersVersion is the version of WriteTxnMarkers between brokers.
	markersVersion = 2
	// bumpingTxnVersion is the transaction.version of Kafka in which each transaction has an epoch of its own.
	bumpingTxnVersion = 2
)

// sendMarkers sends markerRequests to another broker in one request.
func sendMarkers(c *peer.Conn, requests []*markerRequest) error {
	req := kmsg.NewPtrWriteTxnMarkersRequest()
	req.SetVersion(markersVersion)
	for _, p := range requests {
		m := kmsg.NewWriteTxnMarkersRequestMarker()
		m.ProducerID = p.markers.Producer
		m.ProducerEpoch = p.markers.Epoch
		m.Committed = p.markers.Commit
		m.CoordinatorEpoch = p.coordinatorEpoch
		if p.markers.Bumps {
			m.TransactionVersion = bumpingTxnVersion
		}
		for _, part := range p.partitions {
			m.Topics = append(m.Topics, kmsg.WriteTxnMarkersRequestMarkerTopic{Topic: part.Topic, Partitions: []int32{part.Index}})
		}
		req.Markers = append(req.Markers, m)
	}

	got, err := c.Ask(req)
	if err != nil {
		return err
	}

	// Check the whole response before any call of done: after an error, Fail reports every partition.
	resp := got.(*kmsg.WriteTxnMarkersResponse)
	for i, p := range requests {
		if i >= len(resp.Markers) || len(resp.Markers[i].Topics) != len(p.partitions) {
			return fmt.Errorf("mq: broker's response about markers of producer id %d does not have %d partitions", p.markers.Producer, len(p.partitions))
		}
		for _, topic := range resp.Markers[i].Topics {
			if len(topic.Partitions) != 1 {
				return fmt.Errorf("mq: broker's response about markers of producer id %d does not have one partition per topic", p.markers.Producer)
			}
		}
	}
	for i, p := range requests {
		for j, topic := range resp.Markers[i].Topics {
			p.done(p.partitions[j], kerr.Code(topic.Partitions[0].ErrorCode))
		}
	}
	return nil
}
