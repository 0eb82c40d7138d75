package mq

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// LogDir is a data directory of a broker.
type LogDir struct {
	Path string
	// Err is ErrKafkaStorageError if the directory is offline. It lists no replicas then.
	Err error
	// TotalBytes is the size of its volume, and UsableBytes what is free there; -1 if the broker does not know.
	TotalBytes, UsableBytes int64
	Replicas                map[TopicPartition]LogDirReplica
}

// LogDirReplica is what a data directory has of a partition.
type LogDirReplica struct {
	Bytes int64
	// Lag is by how many offsets it is behind: the leader's high watermark or, if Future, the replica that it is a copy of.
	Lag int64
	// Future says that the replica is being moved here from another directory.
	Future bool
}

// LogDirs describes the data directories of a broker. Errors: ErrBrokerNotAvailable, ErrClusterAuthorizationFailed.
func (c *Client) LogDirs(ctx context.Context, broker int32) ([]LogDir, error) {
	resp, err := c.askLiveBroker(ctx, broker, &kmsg.DescribeLogDirsRequest{Version: 4})
	r, _ := resp.(*kmsg.DescribeLogDirsResponse)
	switch {
	case err != nil:
	case r.ErrorCode != 0:
		err = Error(r.ErrorCode)
	case len(r.Dirs) == 0: // how versions without an error code refuse
		err = ErrClusterAuthorizationFailed
	}
	if err != nil {
		return nil, &OpError{Op: "describe the directories of", Subject: fmt.Sprint("broker ", broker), Err: err}
	}
	dirs := make([]LogDir, len(r.Dirs))
	for i, d := range r.Dirs {
		dirs[i] = LogDir{Path: d.Dir, TotalBytes: d.TotalBytes, UsableBytes: d.UsableBytes, Replicas: map[TopicPartition]LogDirReplica{}}
		if d.ErrorCode != 0 {
			dirs[i].Err = Error(d.ErrorCode)
		}
		for _, t := range d.Topics {
			for _, p := range t.Partitions {
				dirs[i].Replicas[TopicPartition{t.Topic, p.Partition}] = LogDirReplica{p.Size, p.OffsetLag, p.IsFuture}
			}
		}
	}
	return dirs, nil
}

// MoveToLogDir moves a broker's replica to another of its data directories, named as LogDirs names it; the replica's present directory cancels a move.
// It returns when the move is queued. Clients go on writing and reading. Errors: ErrBrokerNotAvailable, ErrLogDirNotFound, ErrUnknownTopicOrPartition;
// ErrKafkaStorageError if either directory is offline, or the new one full; ErrReplicaNotAvailable if the broker has no such replica yet.
func (c *Client) MoveToLogDir(ctx context.Context, broker int32, p TopicPartition, path string) error {
	resp, err := c.askLiveBroker(ctx, broker, &kmsg.AlterReplicaLogDirsRequest{Version: 2, Dirs: []kmsg.AlterReplicaLogDirsRequestDir{
		{Dir: path, Topics: []kmsg.AlterReplicaLogDirsRequestDirTopic{{Topic: p.Topic, Partitions: []int32{p.Partition}}}},
	}})
	switch r, _ := resp.(*kmsg.AlterReplicaLogDirsResponse); {
	case err != nil:
	case len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1:
		err = ErrProtocol
	case r.Topics[0].Partitions[0].ErrorCode != 0:
		err = Error(r.Topics[0].Partitions[0].ErrorCode)
	default:
		return nil
	}
	return &OpError{Op: "move", Subject: fmt.Sprintf("%v to %s of broker %d", p, path, broker), Err: err}
}

// askLiveBroker sends a request until it is answered, or the cluster does not list the broker.
func (c *Client) askLiveBroker(ctx context.Context, broker int32, req kmsg.Request) (resp kmsg.Response, err error) {
	err = c.retry(ctx, func() (err error) {
		if resp, err = c.requestUpTo(ctx, broker, req); err == nil || c.cluster.Refresh(ctx) != nil {
			return err
		}
		if _, known := c.cluster.View().Brokers[broker]; !known {
			return &finalError{ErrBrokerNotAvailable}
		}
		return err
	})
	return resp, err
}
