package console

import (
	"context"
	"iter"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq"
)

// The console queries brokers with raw requests and a short timeout. The client's own methods wait until every broker
// has responded, and a console is needed most when one does not.

// requestOnce sends a request to one broker, without retries.
func requestOnce[R kmsg.Response](ctx context.Context, client *mq.Client, broker int32, req kmsg.Request) (R, error) {
	resp, err := client.RoundTrip(ctx, broker, req)
	typed, _ := resp.(R)
	return typed, err
}

func codeError(code int16) error {
	if code == 0 {
		return nil
	}
	return mq.Error(code)
}

// inParallel calls do for each item, 32 at a time, with a context that ends after requestTimeout.
func inParallel[T any](ctx context.Context, items []T, do func(ctx context.Context, i int, item T)) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var running errgroup.Group
	running.SetLimit(32)
	for i, item := range items {
		running.Go(func() error { do(ctx, i, item); return nil })
	}
	_ = running.Wait()
}

// listOffsets asks a leader for the offsets at a timestamp, which may be mq.OffsetEarliest or mq.OffsetLatest. parts
// must be grouped by topic. The result leaves out the partitions for which the leader returns an error.
func listOffsets(ctx context.Context, client *mq.Client, leader int32, parts []*partition, at int64) (iter.Seq2[*partition, jsonInt64], error) {
	req := &kmsg.ListOffsetsRequest{Version: 2, ReplicaID: -1}
	asked := make(map[mq.TopicPartition]*partition, len(parts))
	for i, p := range parts {
		if i == 0 || parts[i-1].Topic != p.Topic {
			req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: p.Topic})
		}
		t := &req.Topics[len(req.Topics)-1]
		t.Partitions = append(t.Partitions, kmsg.ListOffsetsRequestTopicPartition{Partition: p.Partition, Timestamp: at})
		asked[p.topicPartition()] = p
	}

	resp, err := requestOnce[*kmsg.ListOffsetsResponse](ctx, client, leader, req)
	if err != nil {
		return nil, err
	}
	return func(yield func(*partition, jsonInt64) bool) {
		for _, t := range resp.Topics {
			for _, response := range t.Partitions {
				p := asked[mq.TopicPartition{Topic: t.Topic, Partition: response.Partition}]
				if p != nil && response.ErrorCode == 0 && !yield(p, jsonInt64(response.Offset)) {
					return
				}
			}
		}
	}, nil
}

// readOffsetRanges sets Start and End of the partitions whose leaders respond. Start is the first offset at or after
// the time since, in milliseconds, or the log's start if since is mq.OffsetEarliest.
func readOffsetRanges(ctx context.Context, client *mq.Client, parts []*partition, since int64) {
	var leaders []int32
	led := map[int32][]*partition{}
	for _, p := range parts {
		led[p.Leader] = append(led[p.Leader], p)
		if p.Leader >= 0 && !slices.Contains(leaders, p.Leader) {
			leaders = append(leaders, p.Leader)
		}
	}

	inParallel(ctx, leaders, func(ctx context.Context, _ int, leader int32) {
		ends, err := listOffsets(ctx, client, leader, led[leader], mq.OffsetLatest)
		if err != nil {
			return
		}
		for p, end := range ends {
			p.End = end
			p.endIsFresh = true
		}
		starts, err := listOffsets(ctx, client, leader, led[leader], since)
		if err != nil {
			return
		}
		for p, start := range starts {
			if start < 0 || start > p.End { // no record is that young
				start = p.End
			}
			p.Start = start
			p.startIsFresh = true
		}
	})
}
