package api

import (
	"maps"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// listConfigResources handles ListConfigResources (KIP-1142), by which tools find configured groups without members.
// Version 0 asks only for metrics subscriptions. These brokers have none, and no loggers either.
func (s *Server) listConfigResources(cl *call, req *kmsg.ListConfigResourcesRequest) {
	resp := response[*kmsg.ListConfigResourcesResponse](cl)
	img := s.backend.Metadata.Image()
	var brokers []string
	for _, id := range img.BrokerIDs() {
		brokers = append(brokers, strconv.Itoa(int(id)))
	}

	all := map[kmsg.ConfigResourceType][]string{
		kmsg.ConfigResourceTypeTopic: img.TopicNames(), kmsg.ConfigResourceTypeBroker: brokers, kmsg.ConfigResourceTypeGroupConfig: img.ConfiguredGroups(),
		kmsg.ConfigResourceTypeBrokerLogger: nil, kmsg.ConfigResourceTypeClientMetrics: nil,
	}
	for _, kind := range req.ResourceTypes {
		if _, known := all[kmsg.ConfigResourceType(kind)]; !known {
			resp.ErrorCode = int16(kerr.UnsupportedVersion)
			cl.reply(resp)
			return
		}
	}

	wantsAll := req.Version > 0 && len(req.ResourceTypes) == 0
	for _, kind := range slices.Sorted(maps.Keys(all)) {
		if wantsAll || slices.Contains(req.ResourceTypes, int8(kind)) {
			for _, name := range all[kind] {
				resp.ConfigResources = append(resp.ConfigResources, kmsg.ListConfigResourcesResponseConfigResource{Name: name, Type: int8(kind)})
			}
		}
	}
	cl.reply(resp)
}
