package kafkacli

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// This file has the share group member (KIP-932) of console-share-consumer and perf-share-consumer. It repeats three
// steps:
//
//  1. If a heartbeat is due, it sends one, and looks up the leaders of the partitions that it is assigned.
//  2. It fetches from each leader in turn. The leader locks the returned records for this member, which acquires them.
//  3. It handles those records, and acknowledges them before the next fetch.

// The acknowledgement types of KIP-932.
const (
	ackGap int8 = iota // the offset holds no record
	ackAccept
	ackRelease
	ackReject
)

const (
	closeSessionEpoch    = -1
	leaveGroupEpoch      = -1
	shareFetchRecordsMax = 500
	shareFetchBytesMax   = 8 << 20
	shareRecordLimitMode = 1 // of ShareFetch: the broker locks no more than MaxRecords
	// shareFetchWait is how long each broker may hold a fetch while the topic is quiet. The member asks them in turn.
	shareFetchWait = 100 * time.Millisecond
	// shareRequestTimeout bounds a request, so that a broker that hangs does not stop the others' records for long.
	shareRequestTimeout = 5 * time.Second
	// shareAssignmentPoll is the time between heartbeats while the member has no partition, or one has failed.
	shareAssignmentPoll = 250 * time.Millisecond
)

// shareRetriableCodes are the codes that the protocol does not call retriable, though a new member epoch or a new
// session gets past them.
var shareRetriableCodes = []mq.Error{
	mq.ErrUnknownMemberID, mq.ErrFencedMemberEpoch, mq.ErrFencedStateEpoch, mq.ErrInvalidRecordState, mq.ErrBrokerNotAvailable,
}

type (
	acquiredRange = kmsg.ShareFetchResponseTopicPartitionAcquiredRecord
	ackRange      = kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch
)

// shareMember is a plain member of a share group. It does not use mq.Queue, which would change the group's settings,
// read the topics of priorities, and hide its own headers.
//
// One goroutine heartbeats, fetches, handles and acknowledges, so the member has no acquired records between two
// fetches.
type shareMember struct {
	// consumption has what all console consumers share: the running command (c), the limit and the count of records
	// (recordsMax, recordsDone), and idleTimeout, which is negative for no limit.
	*consumption
	group, id string
	bytesMax  int32 // of a fetch
	// handleRecord handles a record and returns its acknowledgement type. An error ends the member.
	handleRecord func(r *mq.Record, deliveries int) (int8, error)

	memberEpoch   int32 // 0 joins the group
	nextHeartbeat time.Time
	assigned      []kmsg.ShareGroupHeartbeatResponseAssignmentTopicPartition
	topicID       [16]byte
	leaders       map[int32][]int32      // the assigned partitions, by leader
	sessions      map[int32]shareSession // by broker
	recordErr     error                  // of a record that could not be decoded or handled; it ends the member
}

// shareSession is a member's session with one broker.
type shareSession struct {
	epoch      int32 // of the next request; 0 opens a new session
	partitions []int32
}

// newShareMember returns a member of the group that the properties name, or else of defaultGroup.
func newShareMember(k *consumption, defaultGroup string) (*shareMember, error) {
	props := k.c.clientProps
	return &shareMember{
		consumption: k, group: props.text("group.id", defaultGroup), id: rand.Text(),
		bytesMax: int32(cmp.Or(props.count("fetch.max.bytes"), shareFetchBytesMax)), sessions: make(map[int32]shareSession),
	}, props.err
}

// receive handles records until the limit is reached or the command is interrupted. Any other end is an error.
func (m *shareMember) receive() error {
	defer m.leave()
	var failures failureStreak
	var wait time.Duration // how long a broker may hold the next fetch; 0 while records are flowing
	lastRecord := time.Now()
	for !m.reachedLimit() && m.c.ctx.Err() == nil {
		before := m.recordsDone.Load()
		err := m.poll(wait)
		switch {
		case m.recordErr != nil:
			return m.recordErr
		case m.c.ctx.Err() != nil:
			return nil
		case err != nil && !mayRetryShare(err):
			return err
		}
		failures.note(m.c, err)

		wait = shareFetchWait
		if m.recordsDone.Load() != before {
			wait = 0
			lastRecord = time.Now()
		} else if m.idleTimeout >= 0 && time.Since(lastRecord) >= m.idleTimeout {
			return errIdle
		}

		if err != nil || len(m.leaders) == 0 {
			_ = retry.Sleep(m.c.ctx, shareAssignmentPoll)
			m.nextHeartbeat = time.Time{} // the next poll refreshes the assignment and the leaders
		}
	}
	return nil
}

// failureStreak is an unbroken series of failed polls.
type failureStreak struct {
	since  time.Time
	warned bool
}

// note records the result of a poll. It warns once when polls have been failing for a second.
func (s *failureStreak) note(c *call, err error) {
	switch {
	case err == nil:
		*s = failureStreak{}
	case s.since.IsZero():
		s.since = time.Now()
	case !s.warned && time.Since(s.since) >= time.Second:
		c.warnf("WARN %v\n", err)
		s.warned = true
	}
}

func mayRetryShare(err error) bool {
	if code, refused := errors.AsType[mq.Error](err); refused {
		return code.Retriable() || slices.Contains(shareRetriableCodes, code)
	}
	return !errors.Is(err, mq.ErrVersion) && !errors.Is(err, mq.ErrProtocol)
}

// poll sends a heartbeat if one is due, and fetches once from each leader. After a retriable error it goes on with the
// remaining leaders. It returns the last error.
func (m *shareMember) poll(wait time.Duration) (err error) {
	if !time.Now().Before(m.nextHeartbeat) {
		err = m.refreshAssignment()
	}
	for _, broker := range slices.Sorted(maps.Keys(m.leaders)) {
		failedForGood := err != nil && !mayRetryShare(err)
		finished := m.recordErr != nil || m.reachedLimit()
		if failedForGood || finished || m.c.ctx.Err() != nil {
			break
		}
		if failed := m.fetch(broker, wait); failed != nil {
			m.sessions[broker] = shareSession{} // the next fetch opens a new session
			err = failed
		}
	}
	return err
}

func (m *shareMember) refreshAssignment() error {
	if err := m.heartbeat(); err != nil {
		return err
	}
	return m.findLeaders()
}

// send makes one attempt at a request. An interrupt does not cancel it, so that handled records are acknowledged.
func (m *shareMember) send(to route, req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.c.ctx), shareRequestTimeout)
	defer cancel()
	broker, err := to(ctx, 0)
	if err != nil {
		return nil, err
	}
	return m.c.client.RoundTrip(ctx, broker, req)
}

func (m *shareMember) heartbeatRequest(epoch int32) *kmsg.ShareGroupHeartbeatRequest {
	return &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: m.group, MemberID: m.id, MemberEpoch: epoch}
}

// heartbeat joins the group or stays in it, and takes the assignment.
func (m *shareMember) heartbeat() error {
	req := m.heartbeatRequest(m.memberEpoch)
	req.SubscribedTopicNames = []string{m.c.flagText("topic")}
	if m.c.clientProps.has("client.rack") {
		req.RackID = new(m.c.clientProps.text("client.rack", ""))
	}
	defer func() { m.c.endStep() }() // request sets endStep; without this call the step would be reported as slow
	return request(m.c, groupCoordinator(m.c, m.group).route, req, func(r *kmsg.ShareGroupHeartbeatResponse) error {
		err := responseError(m.group, r.ErrorCode, r.ErrorMessage)
		if errors.Is(err, mq.ErrUnknownMemberID) || errors.Is(err, mq.ErrFencedMemberEpoch) {
			m.memberEpoch = 0 // the next heartbeat joins anew
		}
		if err != nil {
			return err
		}
		m.memberEpoch = r.MemberEpoch
		m.nextHeartbeat = time.Now().Add(milliseconds(int64(r.HeartbeatIntervalMillis)))
		if r.Assignment != nil {
			m.assigned = r.Assignment.TopicPartitions
		}
		return nil
	})
}

// findLeaders groups the assigned partitions by their leaders. A partition without a leader is an error.
func (m *shareMember) findLeaders() error {
	if len(m.assigned) == 0 {
		m.leaders = nil
		return nil
	}

	ctx, cancel := context.WithTimeout(m.c.ctx, shareRequestTimeout)
	defer cancel()
	topic, err := m.c.client.DescribeTopic(ctx, m.c.flagText("topic"))
	if err != nil {
		return err
	}

	m.leaders = make(map[int32][]int32)
	if topic.ID != m.topicID { // the topic was created anew
		m.topicID = topic.ID
		clear(m.sessions)
	}

	for _, a := range m.assigned {
		for _, p := range topic.Partitions {
			if a.TopicID != topic.ID || !slices.Contains(a.Partitions, p.Partition) {
				continue
			}
			if p.Leader < 0 {
				err = m.partitionError(p.Partition, mq.ErrLeaderNotAvailable.Code(), nil)
				continue
			}
			m.leaders[p.Leader] = append(m.leaders[p.Leader], p.Partition)
		}
	}
	return err
}

func (m *shareMember) partitionError(partition int32, code int16, message *string) error {
	return responseError(partitionText(mq.TopicPartition{Topic: m.c.flagText("topic"), Partition: partition}), code, message)
}

// advanceSession uses up and returns the next epoch of the session with a broker. If the partitions have changed, it
// opens a new session.
func (m *shareMember) advanceSession(broker int32) int32 {
	s := m.sessions[broker]
	if !slices.Equal(s.partitions, m.leaders[broker]) {
		s = shareSession{partitions: m.leaders[broker]}
	}
	m.sessions[broker] = shareSession{s.epoch%math.MaxInt32 + 1, s.partitions} // wraps around to 1
	return s.epoch
}

// fetch locks records on one broker, handles them and acknowledges those that it has handled.
func (m *shareMember) fetch(broker int32, wait time.Duration) error {
	records := int32(shareFetchRecordsMax)
	if m.recordsMax > 0 {
		records = int32(min(m.recordsMax-m.recordsDone.Load(), shareFetchRecordsMax))
	}

	topic := kmsg.ShareFetchRequestTopic{TopicID: m.topicID}
	for _, p := range m.leaders[broker] {
		topic.Partitions = append(topic.Partitions, kmsg.ShareFetchRequestTopicPartition{Partition: p})
	}

	fetchEpoch := m.advanceSession(broker)
	resp, err := m.send(toBroker(broker), &kmsg.ShareFetchRequest{
		Version: 2, GroupID: &m.group, MemberID: &m.id, ShareSessionEpoch: fetchEpoch, Topics: []kmsg.ShareFetchRequestTopic{topic},
		MaxWaitMillis: int32(wait.Milliseconds()), MinBytes: 1, MaxBytes: m.bytesMax,
		MaxRecords: records, BatchSize: records, ShareAcquireMode: shareRecordLimitMode,
	})
	if err != nil {
		return err
	}

	fetched := resp.(*kmsg.ShareFetchResponse)
	err = responseError(m.group, fetched.ErrorCode, fetched.ErrorMessage)
	var acks []kmsg.ShareAcknowledgeRequestTopicPartition
	for _, t := range fetched.Topics {
		for _, p := range t.Partitions {
			err = cmp.Or(err, m.partitionError(p.Partition, p.ErrorCode, p.ErrorMessage))
			if ranges := m.handleAcquired(p.Partition, p.Records, p.AcquiredRecords); len(ranges) > 0 {
				acks = append(acks, kmsg.ShareAcknowledgeRequestTopicPartition{Partition: p.Partition, AcknowledgementBatches: ranges})
			}
		}
	}

	if len(acks) == 0 {
		return err
	}
	ackEpoch := m.advanceSession(broker)
	ackErr := m.acknowledge(broker, ackEpoch, acks)
	if ackErr != nil {
		m.c.warnf("WARN handled records were not acknowledged, and may be delivered again: %v\n", ackErr)
	}
	return cmp.Or(ackErr, err)
}

// errSkipRest ends the loop over a fetch's records, at the record limit or after an interrupt.
var errSkipRest = errors.New("no more records are wanted")

// handleAcquired handles those records of the batches that the member has acquired, and returns their acknowledgements.
// It leaves out the records after the record limit or an error. The broker releases those when the session ends.
func (m *shareMember) handleAcquired(partition int32, batches []byte, acquired []acquiredRange) []ackRange {
	if m.recordErr != nil || len(acquired) == 0 {
		return nil
	}
	acks := ackBuilder{pending: acquired}
	err := eachRecord(batches, func(r *mq.Record) error {
		acks.addThrough(r.Offset-1, ackGap)
		if len(acks.pending) == 0 || r.Offset < acks.pending[0].FirstOffset {
			return nil // brokers send whole batches, including records that the member has not acquired
		}
		if m.reachedLimit() || m.c.ctx.Err() != nil {
			return errSkipRest
		}

		r.Topic = m.c.flagText("topic")
		r.Partition = partition
		m.recordsDone.Add(1)
		ackType, err := m.handleRecord(r, int(acks.pending[0].DeliveryCount))
		if err != nil {
			return err
		}
		acks.addThrough(r.Offset, ackType)
		return nil
	})
	switch {
	case err == nil:
		acks.addThrough(math.MaxInt64, ackGap) // the acquired offsets after the last record
	case !errors.Is(err, errSkipRest):
		m.recordErr = err
	}
	return acks.ranges
}

// ackBuilder turns a partition's acquired offsets into acknowledgements, in ascending order.
type ackBuilder struct {
	pending []acquiredRange // the acquired offsets that have no acknowledgement yet
	ranges  []ackRange
}

// addThrough acknowledges the pending offsets up to and including last. It merges adjacent ranges of one type.
func (b *ackBuilder) addThrough(last int64, ackType int8) {
	for len(b.pending) > 0 && b.pending[0].FirstOffset <= last {
		next := &b.pending[0]
		end := min(last, next.LastOffset)
		tail := len(b.ranges) - 1
		adjacent := tail >= 0 && b.ranges[tail].LastOffset+1 == next.FirstOffset
		if adjacent && b.ranges[tail].AcknowledgeTypes[0] == ackType {
			b.ranges[tail].LastOffset = end
		} else {
			b.ranges = append(b.ranges, ackRange{FirstOffset: next.FirstOffset, LastOffset: end, AcknowledgeTypes: []int8{ackType}})
		}

		next.FirstOffset = end + 1
		if end == next.LastOffset {
			b.pending = b.pending[1:]
		}
	}
}

// acknowledge sends acknowledgements to a broker, with the given session epoch.
func (m *shareMember) acknowledge(broker, epoch int32, acks []kmsg.ShareAcknowledgeRequestTopicPartition) error {
	req := &kmsg.ShareAcknowledgeRequest{Version: 2, GroupID: &m.group, MemberID: &m.id, ShareSessionEpoch: epoch}
	if len(acks) > 0 {
		req.Topics = []kmsg.ShareAcknowledgeRequestTopic{{TopicID: m.topicID, Partitions: acks}}
	}
	resp, err := m.send(toBroker(broker), req)
	if err != nil {
		return err
	}

	acked := resp.(*kmsg.ShareAcknowledgeResponse)
	err = responseError(m.group, acked.ErrorCode, acked.ErrorMessage)
	for _, t := range acked.Topics {
		for _, p := range t.Partitions {
			err = cmp.Or(err, m.partitionError(p.Partition, p.ErrorCode, p.ErrorMessage))
		}
	}
	return err
}

// leave closes the sessions and leaves the group. It ignores errors: a broker ends a session with its connection, and
// the coordinator drops a silent member.
func (m *shareMember) leave() {
	m.endedAt = time.Now()
	for broker, s := range m.sessions {
		if s.epoch > 0 {
			_ = m.acknowledge(broker, closeSessionEpoch, nil)
		}
	}
	if m.memberEpoch > 0 {
		_, _ = m.send(groupCoordinator(m.c, m.group).route, m.heartbeatRequest(leaveGroupEpoch))
	}
}
