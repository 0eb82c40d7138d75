package api

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// describeProducers handles DescribeProducers: the partitions' active producers, and where their transactions began.
func (s *Server) describeProducers(cl *call, req *kmsg.DescribeProducersRequest) {
	resp := response[*kmsg.DescribeProducersResponse](cl)
	for _, rt := range apimsg.DistinctBy(req.Topics, func(t *kmsg.DescribeProducersRequestTopic) string { return t.Topic }) {
		out := kmsg.DescribeProducersResponseTopic{Topic: rt.Topic}
		for _, index := range apimsg.Distinct(rt.Partitions) {
			po := kmsg.DescribeProducersResponseTopicPartition{Partition: index}
			p, code := s.backend.Logs.Find(rt.Topic, index)
			if p != nil {
				po.ActiveProducers, code = p.Producers()
			} else if topicname.Check(rt.Topic) != "" {
				code = kerr.InvalidTopicException
			}
			slices.SortFunc(po.ActiveProducers, func(a, b kmsg.DescribeProducersResponseTopicPartitionActiveProducer) int {
				return cmp.Compare(a.ProducerID, b.ProducerID)
			})
			po.ErrorCode = int16(code)
			out.Partitions = append(out.Partitions, po)
		}
		resp.Topics = append(resp.Topics, out)
	}
	cl.reply(resp)
}
