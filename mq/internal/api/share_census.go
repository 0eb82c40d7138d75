package api

import (
	"encoding/json"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// shareCounts answers for one group of a request with share.CountsTag. A topic is named once for each of its partitions.
func (s *Server) shareCounts(img *meta.Image, group string) kmsg.DescribeShareGroupOffsetsResponseGroup {
	g := kmsg.DescribeShareGroupOffsetsResponseGroup{GroupID: group}
	for part, census := range s.backend.ShareStates.Counts(group) {
		t := img.TopicByID(part.Topic)
		if t == nil {
			continue
		}
		p := []kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition{{Partition: part.Index, StartOffset: -1, Lag: -1}}
		text, _ := json.Marshal(census) // numbers and a string
		p[0].UnknownTags.Set(share.CountsTag, text)
		g.Topics = append(g.Topics, kmsg.DescribeShareGroupOffsetsResponseGroupTopic{Topic: t.Name, TopicID: part.Topic, Partitions: p})
	}
	return g
}
