package console

import (
	"cmp"
	"context"
	"net/url"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// The brokers view shows unhealthy partitions, each broker's log directories, and the replicas that are catching up.

// listMax bounds a list in the details of a view, such as replicas, sessions, or the children of a znode.
const listMax = 500

// unhealthyPartitions returns a row for each partition that is leaderless or under-replicated in s, the state of the
// cluster at one moment.
func (s *sample) unhealthyPartitions(string) pageRows {
	out := pageRows{}
	for _, t := range s.topics {
		for _, p := range t.partitionList {
			if p.Leader < 0 || p.underReplicated() {
				out["partition/"+p.topicPartition().String()] = encodeJSON(p)
			}
		}
	}
	return out
}

// replicaProgress is a replica on a running broker that is not in sync yet. The page calls it a copy. From is the
// leader, and Total the size of its log. To is the follower, and Bytes the size of its log.
type replicaProgress struct {
	Topic      string    `json:"topic"`
	Partition  int32     `json:"partition"`
	From       int32     `json:"from"`
	To         int32     `json:"to"`
	Bytes      jsonInt64 `json:"bytes"`
	Total      jsonInt64 `json:"total"`
	Reassigned bool      `json:"reassigned,omitempty"`
}

type logDir struct {
	Broker  int32     `json:"broker"`
	Path    string    `json:"path"`
	Bytes   jsonInt64 `json:"bytes"`
	Free    jsonInt64 `json:"free"`
	Problem string    `json:"problem,omitempty"`
}

// storage is what one broker says of its disks.
type storage struct {
	dirs  []logDir
	sizes map[mq.TopicPartition]jsonInt64
}

func describeLogDirs(ctx context.Context, client *mq.Client, id int32) ([]kmsg.DescribeLogDirsResponseDir, error) {
	resp, err := requestOnce[*kmsg.DescribeLogDirsResponse](ctx, client, id, &kmsg.DescribeLogDirsRequest{Version: 4})
	if err != nil {
		return nil, err
	}
	return resp.Dirs, codeError(resp.ErrorCode)
}

func (st *storage) read(ctx context.Context, client *mq.Client, id int32) {
	described, err := describeLogDirs(ctx, client, id)
	if err != nil {
		st.dirs = []logDir{{Broker: id, Bytes: unknown, Free: unknown, Problem: errorText(err)}}
		return
	}

	st.sizes = map[mq.TopicPartition]jsonInt64{}
	for _, in := range described {
		dir := logDir{Broker: id, Path: in.Dir, Free: jsonInt64(in.UsableBytes), Problem: errorText(codeError(in.ErrorCode))}
		for _, t := range in.Topics {
			for _, p := range t.Partitions {
				dir.Bytes += jsonInt64(p.Size)
				if !p.IsFuture { // a future replica is the unfinished copy of a move between log directories
					st.sizes[mq.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = jsonInt64(p.Size)
				}
			}
		}
		st.dirs = append(st.dirs, dir)
	}
}

// replicaDetails returns the brokers' log directories, and the progress of the replicas that are catching up.
func (be *backend) replicaDetails(ctx context.Context, _ url.Values) (any, error) {
	client, err := be.kafka.get(ctx)
	if err != nil {
		return nil, err
	}

	s, err := be.awaitSample(ctx)
	if err != nil {
		return nil, err
	}

	brokers := s.responsiveBrokers()
	stored := map[int32]*storage{}
	for _, b := range brokers {
		stored[b.ID] = &storage{}
	}

	inParallel(ctx, brokers, func(ctx context.Context, _ int, b *broker) { stored[b.ID].read(ctx, client, b.ID) })
	moves, _ := client.Reassignments(ctx) // without a controller the copies are still worth showing
	dirs := []logDir{}
	copies := []replicaProgress{}
	for _, b := range brokers {
		dirs = append(dirs, stored[b.ID].dirs...)
	}

	for _, t := range s.topics {
		for _, p := range t.partitionList {
			tp := p.topicPartition()
			for _, id := range p.Replicas {
				leader, follower := stored[p.Leader], stored[id]
				if leader == nil || follower == nil || slices.Contains(p.ISR, id) {
					continue
				}
				copies = append(copies, replicaProgress{
					Topic: p.Topic, Partition: p.Partition, From: p.Leader, To: id,
					Bytes: follower.sizes[tp], Total: leader.sizes[tp], Reassigned: slices.Contains(moves[tp].Adding, id),
				})
			}
		}
	}

	slices.SortFunc(copies, func(a, b replicaProgress) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.To, b.To))
	})
	return map[string]any{"dirs": dirs, "copies": firstN(copies, listMax), "count": len(copies)}, nil
}
