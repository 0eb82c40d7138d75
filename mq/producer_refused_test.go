package mq

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// TestProducerDivides has a broker that rejects batches above 1,000 bytes. Batches are split until it accepts them,
// each record is written once and in order, and a record that is too large by itself fails alone.
func TestProducerDivides(t *testing.T) {
	for _, cfg := range []ProducerConfig{{}, {DisableIdempotence: true, InFlightMax: 1}} {
		bubble(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.topic("t", 1)
			refused := 0
			f.hook = func(_ int32, req kmsg.Request) fakeAction {
				if r, ok := req.(*kmsg.ProduceRequest); ok && len(r.Topics[0].Partitions[0].Records) > 1000 {
					refused++
					return fakeAction{code: ErrMessageTooLarge}
				}
				return fakeAction{}
			}
			p, err := f.connect().NewProducer(cfg)
			require.NoError(t, err)
			ctx := context.Background()
			var want, failed []string
			rng := rand.New(rand.NewPCG(1, 2))
			for i := range 2000 {
				value := fmt.Appendf(nil, "%04d", i)
				large := i%500 == 250
				for range map[bool]int{false: rng.IntN(40), true: 3000}[large] {
					value = append(value, byte(rng.IntN(256)))
				}
				if !large {
					want = append(want, string(value))
				}
				require.NoError(t, p.Send(ctx, &Record{Topic: "t", Value: value}, func(r *Record, err error) {
					if err != nil {
						require.ErrorIs(t, err, ErrMessageTooLarge)
						require.NotErrorIs(t, err, ErrUnknownOutcome)
						failed = append(failed, string(r.Value[:4]))
					}
				}))
			}
			require.NoError(t, p.Flush(ctx))
			require.Equal(t, []string{"0250", "0750", "1250", "1750"}, failed)
			require.Equal(t, want, f.values("t", 0))
			require.Zero(t, p.buffered.used.Load())
			before := refused
			for range 100 {
				require.NoError(t, p.Send(ctx, &Record{Topic: "t", Value: make([]byte, 50)}, nil))
			}
			require.NoError(t, p.Flush(ctx))
			require.Equal(t, before, refused, "it has learned")
		})
	}
}

// TestProducerLeaderCutOff cuts the leader off from the other brokers but not from the client. It rejects records or
// stays silent, and still claims to be the leader, so the producer must ask the other brokers.
func TestProducerLeaderCutOff(t *testing.T) {
	for name, act := range map[string]fakeAction{"times out": {code: ErrRequestTimedOut}, "says nothing": {silent: true}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				f := newFakeCluster(t, 2)
				f.topic("t", 1)
				p, err := f.connect().NewProducer(ProducerConfig{})
				require.NoError(t, err)
				ctx := context.Background()
				require.NoError(t, p.SendSync(ctx, &Record{Topic: "t", Value: []byte("v000")}))
				f.move("t", 0, 2)
				f.with(func() {
					f.hook = func(id int32, req kmsg.Request) fakeAction {
						switch req.(type) {
						case *kmsg.ProduceRequest:
							if id == 1 {
								return act
							}
						case *kmsg.MetadataRequest:
							if id == 1 {
								return fakeAction{edit: func(r kmsg.Response) {
									part := &r.(*kmsg.MetadataResponse).Topics[0].Partitions[0]
									part.Leader, part.LeaderEpoch = 1, 0
								}}
							}
						}
						return fakeAction{}
					}
				})
				begin := time.Now()
				require.NoError(t, p.SendSync(ctx, &Record{Topic: "t", Value: []byte("v001")}))
				require.Less(t, time.Since(begin), 5*time.Second)
				require.Equal(t, wantValues(2), f.values("t", 0))
			})
		})
	}
}

// TestProducerThrottled exceeds a quota, so that the broker responds and then reads nothing for a minute. The client
// does not consider it dead.
func TestProducerThrottled(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		p, err := f.connect().NewProducer(ProducerConfig{})
		require.NoError(t, err)
		ctx := context.Background()
		require.NoError(t, p.SendSync(ctx, &Record{Topic: "t", Value: []byte("v000")}))
		muted := make(chan struct{})
		hook := onceEach(map[int]fakeAction{
			1: {edit: func(r kmsg.Response) {
				r.(*kmsg.ProduceResponse).ThrottleMillis = 60_000
				time.AfterFunc(time.Minute, func() { close(muted) })
			}},
			2: {hold: muted},
		})
		f.with(func() { f.hook = hook })
		for i := 1; i < 3; i++ {
			require.NoError(t, p.SendSync(ctx, &Record{Topic: "t", Value: fmt.Appendf(nil, "v%03d", i)}))
		}
		require.Equal(t, wantValues(3), f.values("t", 0))
		require.Equal(t, 3, f.requests("Produce"))
	})
}

// TestProducerSparesTheLeaderless: records without a key go to partitions that have a leader.
func TestProducerSparesTheLeaderless(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", -1, 1, -1, 1, -1)
		p, err := f.connect().NewProducer(ProducerConfig{})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		for i := range 50 {
			if i == 25 {
				f.move("t", 1, -1)
				require.NoError(t, p.c.cluster.Refresh(ctx))
			}
			r := &Record{Topic: "t"}
			require.NoError(t, p.SendSync(ctx, r), "record %d for partition %d", i, r.Partition)
		}
		require.NotEmpty(t, f.values("t", 1))
		require.NotEmpty(t, f.values("t", 3))
	})
}

// TestProducerTopicDeleted checks that records for a deleted topic fail soon, and free the buffer for other topics.
func TestProducerTopicDeleted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		f.topic("u", 1)
		c := f.connect()
		p, err := c.NewProducer(ProducerConfig{BufferBytesMax: 10_000})
		require.NoError(t, err)
		ctx := context.Background()
		require.NoError(t, p.SendSync(ctx, &Record{Topic: "t"}, &Record{Topic: "u"}))
		f.with(func() { delete(f.topics, "t") })
		lost := 0
		for range 9 {
			require.NoError(t, p.Send(ctx, &Record{Topic: "t", Value: make([]byte, 1000)}, func(_ *Record, err error) {
				require.ErrorIs(t, err, ErrUnknownTopicOrPartition)
				require.NotErrorIs(t, err, ErrUnknownOutcome)
				lost++
			}))
		}
		begin := time.Now()
		require.NoError(t, p.SendSync(ctx, &Record{Topic: "u", Value: make([]byte, 1000)}))
		require.Less(t, time.Since(begin), 10*time.Second)
		require.ErrorIs(t, p.SendSync(ctx, &Record{Topic: "t"}), ErrUnknownTopicOrPartition)
		require.Equal(t, 9, lost)
		f.topic("t", 1)
		require.NoError(t, p.SendSync(ctx, &Record{Topic: "t", Value: []byte("new")}))
		require.Equal(t, []string{"new"}, f.values("t", 0))
	})
}

// A broker rejects a batch and names two invalid records. Those fail, and the others are written once and in order.
func TestProducerBadRecords(t *testing.T) {
	for _, cfg := range []ProducerConfig{{}, {DisableIdempotence: true, InFlightMax: 1}} {
		bubble(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.topic("t", 1)
			f.hook = func(_ int32, req kmsg.Request) (act fakeAction) {
				r, ok := req.(*kmsg.ProduceRequest)
				if !ok {
					return act
				}
				var bad []kmsg.ProduceResponseTopicPartitionErrorRecord
				for i, value := range valuesOf(t, r.Topics[0].Partitions[0].Records) {
					if strings.HasPrefix(value, "bad") {
						bad = append(bad, kmsg.ProduceResponseTopicPartitionErrorRecord{RelativeOffset: int32(i), ErrorMessage: new("it is " + value)})
					}
				}
				if len(bad) > 0 {
					act.code = ErrInvalidRecord
					act.edit = func(resp kmsg.Response) { resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorRecords = bad }
				}
				return act
			}
			p, err := f.connect().NewProducer(cfg)
			require.NoError(t, err)
			defer p.Close()
			var failed, bad, want []string
			for i := range 100 {
				value := fmt.Sprintf("v%d", i)
				if i%10 == 3 || i%10 == 4 {
					value = "bad" + value
					bad = append(bad, value)
				} else {
					want = append(want, value)
				}
				require.NoError(t, p.Send(t.Context(), &Record{Topic: "t", Value: []byte(value)}, func(r *Record, err error) {
					if err != nil {
						require.ErrorIs(t, err, ErrInvalidRecord)
						require.NotErrorIs(t, err, ErrUnknownOutcome)
						require.ErrorContains(t, err, "it is "+string(r.Value))
						failed = append(failed, string(r.Value))
					}
				}))
			}
			require.NoError(t, p.Flush(t.Context()))
			require.Equal(t, bad, failed)
			require.Equal(t, want, f.values("t", 0))
			require.Zero(t, p.buffered.used.Load())
		})
	}
}
