package api

import (
	"errors"
	"fmt"
	"iter"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/quota"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A quota belongs to an entity, which has up to three parts: a user, a client id and an IP address. Entity.Part returns
// a pointer to the part of a type, or nil for an unknown type. A filter has one component for each part that it tests.
// A strict filter also rejects the entities that have further parts.

// describeClientQuotas handles DescribeClientQuotas (KIP-546) from the broker's image.
func (s *Server) describeClientQuotas(cl *call, req *kmsg.DescribeClientQuotasRequest) {
	resp := response[*kmsg.DescribeClientQuotasResponse](cl)
	defer cl.reply(resp)
	if out := checkQuotaFilter(req); out.Code != kerr.None {
		resp.ErrorCode = int16(out.Code)
		resp.ErrorMessage = &out.Text
		return
	}

	resp.Entries = []kmsg.DescribeClientQuotasResponseEntry{}
	for e, config := range s.quotaCandidates(req) {
		if !selectsEntity(req, e) {
			continue
		}
		var entry kmsg.DescribeClientQuotasResponseEntry
		for _, kind := range quota.Types {
			if part := e.Part(kind); part.Given {
				entry.Entity = append(entry.Entity, kmsg.DescribeClientQuotasResponseEntryEntity{Type: kind, Name: apimsg.Optional(part.Name)})
			}
		}
		for kind, key := range quota.Keys {
			if limit, ok := quota.Kind(kind).In(config); ok {
				entry.Values = append(entry.Values, kmsg.DescribeClientQuotasResponseEntryValue{Key: key, Value: limit})
			}
		}
		if len(entry.Values) > 0 { // a user's configuration may hold only passwords
			resp.Entries = append(resp.Entries, entry)
		}
	}
}

// quotaCandidates yields the configurations that a valid filter may select: one, if the filter names an entity exactly.
func (s *Server) quotaCandidates(req *kmsg.DescribeClientQuotasRequest) iter.Seq2[quota.Entity, map[string]string] {
	configs := s.backend.Metadata.Image().ClientConfigs
	var e quota.Entity
	for _, c := range req.Components {
		if c.MatchType != kmsg.QuotasMatchTypeExact {
			return hashtrie.All(configs)
		}
		*e.Part(c.EntityType) = quota.Named(*c.Match)
	}
	if !req.Strict {
		return hashtrie.All(configs)
	}
	return func(yield func(quota.Entity, map[string]string) bool) { yield(e, hashtrie.Get(configs, e)) }
}

func checkQuotaFilter(req *kmsg.DescribeClientQuotasRequest) backend.Outcome {
	var named quota.Entity
	for _, c := range req.Components {
		unknownMatchType := c.MatchType < 0 || c.MatchType > kmsg.QuotasMatchTypeAny
		lacksName := c.MatchType == kmsg.QuotasMatchTypeExact && c.Match == nil
		switch part := named.Part(c.EntityType); {
		case c.EntityType == "", unknownMatchType, lacksName:
			return invalid(errors.New("a component of the filter lacks its type or its name, or has an unknown match type"))
		case part == nil:
			return backend.Outcome{Code: kerr.UnsupportedVersion, Text: fmt.Sprintf("%.60q is not an entity type", c.EntityType)}
		case part.Given:
			return invalid(fmt.Errorf("the filter has two components of type %s", c.EntityType))
		default:
			part.Given = true
		}
	}
	if named.IP.Given && len(req.Components) > 1 { // an address cannot be combined with a user or a client id
		return invalid(quota.ErrMixed)
	}
	return backend.Outcome{}
}

// selectsEntity reports whether a valid filter selects an entity.
func selectsEntity(req *kmsg.DescribeClientQuotasRequest, e quota.Entity) bool {
	for _, c := range req.Components {
		part := e.Part(c.EntityType)
		notDefault := c.MatchType == kmsg.QuotasMatchTypeDefault && !part.Default
		otherName := c.MatchType == kmsg.QuotasMatchTypeExact && *part != quota.Named(*c.Match)
		if !part.Given || notDefault || otherName {
			return false
		}
		*part = quota.Part{} // e keeps only the parts that the filter does not mention
	}
	allPartsMatched := e == quota.Entity{}
	return !req.Strict || allPartsMatched
}

func (s *Server) alterClientQuotas(cl *call, req *kmsg.AlterClientQuotasRequest) {
	cl.background(func() {
		resp := response[*kmsg.AlterClientQuotasResponse](cl)
		for i := range req.Entries {
			resp.Entries = append(resp.Entries, apimsg.AlteredQuota(&req.Entries[i], s.alterQuota(&req.Entries[i], req.ValidateOnly)))
		}
		s.replyToChange(cl, resp)
	})
}

// alterQuota changes the quotas of one entity, all or none.
func (s *Server) alterQuota(entry *kmsg.AlterClientQuotasRequestEntry, validateOnly bool) backend.Outcome {
	e, err := quota.EntityOf(entry.Entity)
	if err != nil {
		return invalid(err)
	}
	changes := map[string]string{} // an empty value removes the key
	for _, op := range entry.Ops {
		if _, twice := changes[op.Key]; twice {
			return invalid(fmt.Errorf("%s is named twice", op.Key))
		}
		kind, err := quota.KindOf(e, op.Key) // checked for removals too: a user's passwords are in the same configuration
		if err != nil {
			return invalid(err)
		}
		if op.Remove {
			changes[op.Key] = ""
			continue
		}
		changes[op.Key], err = kind.Format(op.Value)
		if err != nil {
			return invalid(err)
		}
	}
	if validateOnly {
		return backend.Outcome{}
	}
	return s.backend.Security.UpdateClientConfig(s.ctx, e, func(config map[string]string) backend.Outcome {
		applyChanges(config, changes)
		return backend.Outcome{}
	})
}

// applyChanges changes a configuration; an empty value removes its key.
func applyChanges(config, changes map[string]string) {
	for key, value := range changes {
		config[key] = value
		if value == "" {
			delete(config, key)
		}
	}
}
