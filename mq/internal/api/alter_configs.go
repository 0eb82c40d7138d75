package api

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// alterConfigs handles AlterConfigs, which replaces the whole dynamic configuration of a resource.
func (s *Server) alterConfigs(cl *call, req *kmsg.AlterConfigsRequest) {
	cl.background(func() {
		resp := response[*kmsg.AlterConfigsResponse](cl)
		isRepeated := repeated(req.Resources, func(r *kmsg.AlterConfigsRequestResource) backend.Resource {
			return backend.Resource{Type: r.ResourceType, Name: r.ResourceName}
		})
		for i := range req.Resources {
			rr := &req.Resources[i]
			changes := map[string]*string{}
			resource := backend.Resource{Type: rr.ResourceType, Name: rr.ResourceName}
			outcome := namedOnce(isRepeated[resource], rr.Configs, func(c *kmsg.AlterConfigsRequestResourceConfig) string { return c.Name })
			for j := range rr.Configs {
				c := &rr.Configs[j]
				changes[c.Name] = c.Value
				if c.Value == nil {
					outcome = withoutValue(c.Name)
				}
			}
			if outcome.Code == kerr.None {
				outcome = s.alterConfig(resource, changes, alteration{replacesAll: true, validateOnly: req.ValidateOnly})
			}
			r := kmsg.AlterConfigsResponseResource{ResourceType: rr.ResourceType, ResourceName: rr.ResourceName, ErrorCode: int16(outcome.Code), ErrorMessage: apimsg.Optional(outcome.Text)}
			resp.Resources = append(resp.Resources, r)
		}
		s.replyToChange(cl, resp) // waits until the other brokers show the change
	})
}

// repeated reports for each key in a list whether it occurs more than once.
func repeated[T any, K comparable](list []T, key func(*T) K) map[K]bool {
	again := make(map[K]bool, len(list))
	for i := range list {
		k := key(&list[i])
		_, seen := again[k]
		again[k] = seen
	}
	return again
}

// namedOnce refuses a request that names a resource, or one of its keys, twice: one of the values would be lost.
func namedOnce[T any](resourceAgain bool, configs []T, name func(*T) string) backend.Outcome {
	if resourceAgain {
		return backend.Outcome{Code: kerr.InvalidRequest, Text: "the request names the resource more than once"}
	}
	again := repeated(configs, name)
	for i := range configs {
		if n := name(&configs[i]); again[n] {
			return backend.Outcome{Code: kerr.InvalidRequest, Text: fmt.Sprintf("the request names configuration %.256q more than once", n)}
		}
	}
	return backend.Outcome{}
}

func withoutValue(config string) backend.Outcome {
	return backend.Outcome{Code: kerr.InvalidRequest, Text: fmt.Sprintf("configuration %q has no value", config)}
}

// alteration says how alterConfig applies its changes.
type alteration struct {
	replacesAll  bool // the other keys are removed
	validateOnly bool
	condition    *share.TopicCondition // for a topic, or nil
}

// alterConfig validates and applies the changes of one resource. A nil value removes its key.
func (s *Server) alterConfig(of backend.Resource, changes map[string]*string, how alteration) backend.Outcome {
	if out := s.checkResource(of); out.Code != kerr.None {
		return out
	}
	given := map[string]string{} // only new values are validated, not those that another release has left
	for name, v := range changes {
		if v != nil {
			given[name] = *v
		}
	}
	if err := s.backend.Metadata.CheckConfig(of.Type, given); err != nil {
		code := kerr.InvalidConfig
		if of.Type == kmsg.ConfigResourceTypeBroker {
			code = kerr.InvalidRequest // as Apache Kafka has it
		}
		return backend.Outcome{Code: code, Text: err.Error()}
	}

	var out backend.Outcome
	if how.condition != nil && of.Type == kmsg.ConfigResourceTypeTopic && !how.validateOnly {
		out = s.backend.Admin.AlterTopicIf(s.ctx, of.Name, changes, how.condition.FitsSettings)
	} else {
		out = s.backend.Admin.AlterConfig(s.ctx, of, changes, how.replacesAll, how.validateOnly)
	}
	if out.Code == kerr.None {
		ctx, cancel := context.WithTimeout(s.ctx, settingsWait)
		defer cancel()
		s.awaitSettings(ctx, of) // so that this broker's replicas apply the change to the client's next request
	}
	return out
}

// checkResource checks that this broker can change the configuration of a resource.
func (s *Server) checkResource(of backend.Resource) backend.Outcome {
	switch {
	case of.Type == kmsg.ConfigResourceTypeBroker:
		if why := s.checkBrokerName(of.Name); why != "" {
			return backend.Outcome{Code: kerr.InvalidRequest, Text: why}
		}
	case of.Type == kmsg.ConfigResourceTypeGroupConfig:
		if of.Name == "" || len(of.Name) > backend.GroupNameMax {
			return backend.Outcome{Code: kerr.InvalidRequest, Text: fmt.Sprintf("the group id has %d bytes, want 1 to %d", len(of.Name), backend.GroupNameMax)}
		}
	case of.Type != kmsg.ConfigResourceTypeTopic:
		return backend.Outcome{Code: kerr.InvalidRequest, Text: "only topics, groups and brokers have configurations here"}
	case of.Name == "":
		return backend.Outcome{Code: kerr.InvalidRequest, Text: "there are no configurations for all topics"}
	default:
		if why := topicname.Check(of.Name); why != "" {
			return backend.Outcome{Code: kerr.InvalidTopicException, Text: why}
		}
	}
	return backend.Outcome{}
}
