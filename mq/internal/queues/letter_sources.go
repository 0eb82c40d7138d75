package queues

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// closure is a topic of dead letters, and sources that its brokers list.
type closure struct {
	topic   layout.ID
	sources string
}

// noteSource closes a topic of dead letters to the clients that may not read their source, which may hold dead letters
// itself. A handler's error counts as a payload: it often quotes the message.
//
// Each broker authorizes by its own image, so every in-sync replica must have the change before it gets a letter.
// Errors are not wrapped, since no batch was refused.
func (p *partition) noteSource(to, from *meta.Topic) error {
	want := closure{to.ID, share.JoinSources(from.Name, from.Config[share.KeyLetterSources])}
	if !listsSources(to.Config[share.KeyLetterSources], want.sources) {
		p.closure = closure{}
		if err := errorOf(p.s.cfg.Cluster.AddLetterSources(p.s.ctx, to.Name, want.sources)); err != nil {
			return fmt.Errorf("%s cannot be changed: %v", share.KeyLetterSources, err)
		}
	}
	if p.closure == want {
		return nil
	}
	for _, broker := range to.Partitions[int(p.Index)%len(to.Partitions)].State.ISR {
		if err := p.s.confirmSources(broker, to.Name, want.sources); err != nil {
			return fmt.Errorf("broker %d has not confirmed %s: %v", broker, share.KeyLetterSources, err)
		}
	}
	p.closure = want
	return nil
}

// listsSources reports whether a value of share.KeyLetterSources covers the wanted sources. A list that they would make
// too long does not.
func listsSources(has, want string) bool {
	return share.JoinSources(has, want) == share.JoinSources(has)
}

// confirmSources returns an error unless a broker lists the sources for a topic. A broker of an earlier release, which
// has no such setting, passes, as does one that may not be asked.
func (s *Service) confirmSources(broker int32, topic, sources string) error {
	ctx, cancel := context.WithTimeout(s.ctx, askMax)
	defer cancel()
	resp, err := s.cfg.Cluster.Ask(ctx, broker, &kmsg.DescribeConfigsRequest{Version: 1, Resources: []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic, ConfigNames: []string{share.KeyLetterSources},
	}}})
	if err != nil {
		return err
	}
	for _, r := range resp.(*kmsg.DescribeConfigsResponse).Resources {
		if code := kerr.Code(r.ErrorCode); code != kerr.None && code != kerr.TopicAuthorizationFailed {
			return errorOf(code)
		}
		for _, c := range r.Configs {
			if c.Value != nil && !listsSources(*c.Value, sources) {
				return fmt.Errorf("it still has %.200q", *c.Value)
			}
		}
	}
	return nil
}
