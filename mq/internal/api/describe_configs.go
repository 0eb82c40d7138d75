package api

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// describeConfigs handles DescribeConfigs for topics, for groups, for this broker and for all brokers.
func (s *Server) describeConfigs(cl *call, req *kmsg.DescribeConfigsRequest) {
	describe := func(ctx context.Context) {
		resp := response[*kmsg.DescribeConfigsResponse](cl)
		s.describeResources(ctx, req, resp)
		cl.reply(resp)
	}
	if len(req.Resources) == 1 && req.Resources[0].ResourceType == kmsg.ConfigResourceTypeGroupConfig { // a group's settings need no wait for the replicas
		describe(s.ctx)
		return
	}
	cl.backgroundFor(settingsWait, describe)
}

func (s *Server) describeResources(ctx context.Context, req *kmsg.DescribeConfigsRequest, resp *kmsg.DescribeConfigsResponse) {
	req.Resources = apimsg.DistinctBy(req.Resources, func(r *kmsg.DescribeConfigsRequestResource) backend.Resource {
		return backend.Resource{Type: r.ResourceType, Name: r.ResourceName}
	})

	topicDefaults := map[int][]backend.ConfigValue{} // by the number of replicas
	for i := range req.Resources {
		rr := &req.Resources[i]
		out := kmsg.DescribeConfigsResponseResource{ResourceType: rr.ResourceType, ResourceName: rr.ResourceName}
		var own map[string]string
		var values []backend.ConfigValue
		code, why := kerr.None, ""
		switch rr.ResourceType {
		case kmsg.ConfigResourceTypeTopic:
			img := s.backend.Metadata.Image()
			if why = topicname.Check(rr.ResourceName); why != "" {
				code = kerr.InvalidTopicException
			} else if t := img.Topics.Get(rr.ResourceName); t == nil {
				code = kerr.UnknownTopicOrPartition
			} else {
				replicas := 0
				if len(t.Partitions) > 0 {
					replicas = len(t.Partitions[0].Replicas)
				}
				if topicDefaults[replicas] == nil {
					topicDefaults[replicas] = s.backend.Metadata.TopicDefaults(replicas)
				}
				own, values = t.Config, topicDefaults[replicas]
			}
		case kmsg.ConfigResourceTypeBroker:
			if why = s.checkBrokerName(rr.ResourceName); why != "" {
				code = kerr.InvalidRequest
			} else {
				values = s.backend.Metadata.BrokerConfigs(rr.ResourceName == "")
			}
		case kmsg.ConfigResourceTypeGroupConfig:
			refused := s.checkResource(backend.Resource{Type: rr.ResourceType, Name: rr.ResourceName})
			if code, why = refused.Code, refused.Text; code == kerr.None {
				values = s.backend.Consumers.GroupConfigs(rr.ResourceName)
			}
		default:
			code = kerr.InvalidRequest
			why = "only topics, groups and brokers have configurations here"
		}
		if code == kerr.None {
			s.awaitSettings(ctx, backend.Resource{Type: rr.ResourceType, Name: rr.ResourceName})
		}
		out.ErrorCode, out.ErrorMessage = int16(code), apimsg.Optional(why)
		out.Configs = describedConfigs(req, rr, values, own)
		resp.Resources = append(resp.Resources, out)
	}
}

// settingsWait is how long a response waits for the replicas to take new settings.
const settingsWait = 2 * time.Second

// awaitSettings waits until this broker's replicas follow the configuration of a resource, so that a client that has
// changed or seen a setting can rely on it in its next request.
func (s *Server) awaitSettings(ctx context.Context, of backend.Resource) {
	switch of.Type {
	case kmsg.ConfigResourceTypeTopic:
		s.backend.Logs.AwaitSettings(ctx, of.Name)
	case kmsg.ConfigResourceTypeBroker:
		s.backend.Logs.AwaitSettings(ctx, "")
	}
}

// checkBrokerName returns an error text unless name means this broker or, being empty, all brokers. Apache Kafka's
// brokers do not describe one another either, so clients ask the right one.
func (s *Server) checkBrokerName(name string) string {
	self := s.backend.Metadata.Self()
	if id, err := strconv.ParseInt(name, 10, 32); name == "" || (err == nil && int32(id) == self) {
		return ""
	}
	return fmt.Sprintf("broker %d was asked about the configuration of broker %.40q; it knows its own, and by an empty name that of all brokers", self, name)
}

// describedConfigs lists the requested keys with the resource's own values, or else the defaults.
func describedConfigs(req *kmsg.DescribeConfigsRequest, rr *kmsg.DescribeConfigsRequestResource, values []backend.ConfigValue, own map[string]string) []kmsg.DescribeConfigsResponseResourceConfig {
	out := make([]kmsg.DescribeConfigsResponseResourceConfig, 0, len(values))
	for _, v := range values {
		_, set := own[v.Name]
		hidden := v.Internal && !set
		if hidden || (len(rr.ConfigNames) > 0 && !slices.Contains(rr.ConfigNames, v.Name)) {
			continue
		}
		shown := func(value string) *string {
			if v.Sensitive {
				return nil
			}
			return &value
		}
		c := kmsg.NewDescribeConfigsResponseResourceConfig()
		c.Name, c.Value, c.ReadOnly, c.IsSensitive, c.ConfigType = v.Name, shown(v.Value), v.ReadOnly, v.Sensitive, v.Type
		if req.IncludeDocumentation {
			c.Documentation = apimsg.Optional(v.Doc)
		}
		given := v.Given
		if o, ok := own[v.Name]; ok {
			c.Value = &o
			given = slices.Insert(slices.Clone(given), 0, backend.GivenConfig{Name: v.Name, Value: o, Source: kmsg.ConfigSourceDynamicTopicConfig})
		}
		c.Source = sourceOf(given)
		c.IsDefault = c.Source == kmsg.ConfigSourceDefaultConfig
		for _, g := range given {
			if req.IncludeSynonyms {
				s := kmsg.DescribeConfigsResponseResourceConfigConfigSynonym{Name: g.Name, Value: shown(g.Value), Source: g.Source}
				c.ConfigSynonyms = append(c.ConfigSynonyms, s)
			}
		}
		out = append(out, c)
	}
	return out
}

// sourceOf returns the source of the value in effect.
func sourceOf(given []backend.GivenConfig) kmsg.ConfigSource {
	if len(given) == 0 {
		return kmsg.ConfigSourceDefaultConfig
	}
	return given[0].Source
}
