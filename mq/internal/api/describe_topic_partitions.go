package api

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// describedPartitionsMax bounds a page of DescribeTopicPartitions. It is Kafka's max.request.partition.size.limit.
const describedPartitionsMax = 2000

// describeTopicPartitions handles DescribeTopicPartitions (KIP-966): the topics of Metadata, in pages, sorted by name.
func (s *Server) describeTopicPartitions(cl *call, req *kmsg.DescribeTopicPartitionsRequest) {
	resp := response[*kmsg.DescribeTopicPartitionsResponse](cl)
	defer cl.reply(resp)
	img := cl.clientImage()

	var names []string
	for i := range req.Topics {
		names = append(names, req.Topics[i].Topic)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	var from kmsg.DescribeTopicPartitionsRequestCursor
	if req.Cursor != nil {
		from = *req.Cursor
		topicNotRequested := len(names) > 0 && !slices.Contains(names, from.Topic)
		if from.Partition < 0 || topicNotRequested {
			for i := range names {
				resp.Topics = append(resp.Topics, apimsg.DescribedPage(new(apimsg.UnknownTopic(&names[i], [16]byte{}, kerr.InvalidRequest))))
			}
			return
		}
	}
	if len(names) == 0 {
		names = img.TopicNames()
	}

	const autoCreate = false
	free := min(max(int(req.ResponsePartitionLimit), 1), describedPartitionsMax)
	first, _ := slices.BinarySearch(names, from.Topic)
	for _, name := range names[first:] {
		if free == 0 {
			resp.NextCursor = &kmsg.DescribeTopicPartitionsResponseNextCursor{Topic: name}
			return
		}
		t := s.requestedTopic(img, &kmsg.MetadataRequestTopic{Topic: &name}, autoCreate, cl.conn.listener)
		t.AuthorizedOperations = topicOperations
		if name == from.Topic {
			t.Partitions = t.Partitions[min(int(from.Partition), len(t.Partitions)):]
		}
		if len(t.Partitions) > free {
			resp.NextCursor = &kmsg.DescribeTopicPartitionsResponseNextCursor{Topic: name, Partition: t.Partitions[free].Partition}
			t.Partitions = t.Partitions[:free]
		}
		free -= len(t.Partitions)
		resp.Topics = append(resp.Topics, apimsg.DescribedPage(&t))
		if resp.NextCursor != nil {
			return
		}
	}
}
