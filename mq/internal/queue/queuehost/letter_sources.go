package queuehost

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A "source" is a topic whose records end up in a dead-letter topic. Dead letters must not bypass ACLs, so this file
// has two checks. A reader of the letters needs Read on all their sources (protectLetters). And a member cannot add a
// source unless somebody with Write on the dead-letter topic has allowed it (mayAddLetterSource).

// sourceList is a dead-letter topic, and the sources that its brokers are known to list.
type sourceList struct {
	topic   zklayout.ID
	sources string
}

// protectLetters denies a dead-letter topic to clients that may not read the source topic, or that topic's own sources.
// A handler's error is protected like a payload, since it often quotes the message.
//
// Each broker authorizes by its own image, so every in-sync replica must have the change before it gets a letter.
// Errors are formatted with %v, so that the caller cannot take their codes for the refusal of a batch of letters.
func (p *partition) protectLetters(to, from *metadata.Topic) error {
	want := sourceList{to.ID, share.JoinSources(from.Name, from.Config[share.KeyLetterSources])}
	if !listsSources(to.Config[share.KeyLetterSources], want.sources) {
		p.confirmedSources = sourceList{}
		if err := errorOf(p.s.cfg.Cluster.AddLetterSources(p.s.ctx, to.Name, want.sources)); err != nil {
			return fmt.Errorf("%s cannot be changed: %v", share.KeyLetterSources, err)
		}
	}
	if p.confirmedSources == want {
		return nil
	}
	// Only the dead-letter partition that gets this partition's letters matters.
	for _, broker := range to.Partitions[int(p.Index)%len(to.Partitions)].State.ISR {
		if err := p.s.confirmSources(broker, to.Name, want.sources); err != nil {
			return fmt.Errorf("broker %d has not confirmed %s: %v", broker, share.KeyLetterSources, err)
		}
	}
	p.confirmedSources = want
	return nil
}

// listsSources reports whether a value of share.KeyLetterSources stays the same when the wanted sources are added.
func listsSources(has, want string) bool {
	return share.JoinSources(has, want) == share.JoinSources(has)
}

// confirmSources returns an error unless a broker lists the sources for a topic. It accepts a broker of an earlier
// release, which has no such setting, and one that denies the request.
func (s *Service) confirmSources(broker int32, topic, sources string) error {
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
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

// Brokers write dead letters under their own principal. A member that could make its group consume any topic could thus
// write to the group's dead-letter topic. So a topic becomes a source of dead letters in one of three ways only:
//
//   - A client with Write on the dead-letter topic fetches from it, or sets the group's offsets in it.
//   - share.KeyLettersFrom lists it. Changing that list takes Write on the dead-letter topic.
//   - The group has no such list, and already has a state in the topic.

// mayAddLetterSource reports whether the first or the second rule admits a topic.
func (s *Service) mayAddLetterSource(rights backend.Rights, set *share.Settings, topic zklayout.ID) bool {
	mayWriteAll := !slices.ContainsFunc(set.LetterTopics, func(name string) bool { return !rights.CanWrite(name) })
	return mayWriteAll || s.isListedLetterSource(set, topic)
}

func (s *Service) isListedLetterSource(set *share.Settings, topic zklayout.ID) bool {
	t := s.cfg.Cluster.Image().TopicByID(topic)
	return t != nil && share.HasSource(set.LettersFrom, t.Name)
}

// admitIfGroupHasState applies the third rule. It returns None, TopicAuthorizationFailed, or the error of the store.
func (s *Service) admitIfGroupHasState(ctx context.Context, set *share.Settings, group string, topic zklayout.ID) kerr.Code {
	if set.LettersFrom != "" {
		return kerr.TopicAuthorizationFailed
	}
	resp := s.Call(ctx, &share.Call{Op: share.List, Group: group})
	if resp.Code == kerr.None && !slices.ContainsFunc(resp.Progress, func(p share.Progress) bool { return p.Topic == topic }) {
		return kerr.TopicAuthorizationFailed
	}
	return resp.Code
}

// denyLetterSource logs the right that a client lacks for adding a source, and returns the error code for that client.
func denyLetterSource(rights backend.Rights, set *share.Settings) kerr.Code {
	for _, name := range set.LetterTopics {
		rights.NeedWrite(name)
	}
	return kerr.TopicAuthorizationFailed
}

// AdmitSource implements backend.ShareStates.
func (s *Service) AdmitSource(ctx context.Context, group string, topic zklayout.ID, rights backend.Rights) kerr.Code {
	s.awaitGroupConfig(ctx, group)
	set := s.cfg.Cluster.Settings(s.cfg.Cluster.Image(), group)
	if s.mayAddLetterSource(rights, set, topic) {
		return kerr.None
	}
	if code := s.admitIfGroupHasState(ctx, set, group, topic); code != kerr.TopicAuthorizationFailed {
		return code
	}
	return denyLetterSource(rights, set)
}

// noteAdmittedByMember records that a member has admitted the partition as a source for this dead-letter topic.
func (p *partition) noteAdmittedByMember(set *share.Settings) {
	if last := p.admittedUnder.Load(); last == nil || last.DeadLetters != set.DeadLetters {
		p.admittedUnder.Store(set)
	}
}

// isAdmittedLetterSource reports whether the first or the second rule has admitted the partition under the group's
// present settings.
func (p *partition) isAdmittedLetterSource(set *share.Settings) bool {
	last := p.admittedUnder.Load()
	byMember := last != nil && last.DeadLetters == set.DeadLetters
	return set.DeadLetters == "" || byMember || p.s.isListedLetterSource(set, p.Topic)
}
