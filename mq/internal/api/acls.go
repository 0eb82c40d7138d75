package api

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// aclsAtOnceMax is how many ACLs or filters a request may have.
const aclsAtOnceMax = 10_000

func invalid(err error) backend.Outcome {
	return backend.Outcome{Code: kerr.InvalidRequest, Text: err.Error()}
}

// checkACLs checks one ACL or filter of a request that has n of them. err is the result of validating that entry.
func (s *Server) checkACLs(n int, err error) backend.Outcome {
	switch {
	case s.cfg.Authorizer == nil:
		return backend.Outcome{Code: kerr.SecurityDisabled, Text: "the broker has no authorizer"}
	case n > aclsAtOnceMax:
		return invalid(fmt.Errorf("more than %d in one request", aclsAtOnceMax))
	case err != nil:
		return invalid(err)
	}
	return backend.Outcome{}
}

func (s *Server) describeACLs(cl *call, req *kmsg.DescribeACLsRequest) {
	resp := response[*kmsg.DescribeACLsResponse](cl)
	defer cl.reply(resp)
	f := &acl.Filter{
		ResourceType: req.ResourceType, ResourceName: req.ResourceName, ResourcePatternType: req.ResourcePatternType,
		Principal: req.Principal, Host: req.Host, Operation: req.Operation, PermissionType: req.PermissionType,
	}
	if out := s.checkACLs(1, acl.CheckFilter(f)); out.Code != kerr.None {
		resp.ErrorCode = int16(out.Code)
		resp.ErrorMessage = &out.Text
		return
	}
	set := s.backend.Metadata.Image().ACLs
	for _, r := range set.Resources(f) {
		out := kmsg.DescribeACLsResponseResource{ResourceType: r.Type, ResourceName: r.Name, ResourcePatternType: r.Pattern}
		for _, e := range set.List(r).Select(f) {
			out.ACLs = append(out.ACLs, kmsg.DescribeACLsResponseResourceACL{Principal: e.Principal, Host: e.Host, Operation: e.Operation, PermissionType: e.Permission})
		}
		if len(out.ACLs) > 0 {
			resp.Resources = append(resp.Resources, out)
		}
	}
}

// updatesMax is how many resources of a request are written concurrently.
const updatesMax = 32

// createACLs handles CreateAcls. The ACLs of one resource are added together.
func (s *Server) createACLs(cl *call, req *kmsg.CreateACLsRequest) {
	cl.background(func() {
		resp := response[*kmsg.CreateACLsResponse](cl)
		resp.Results = make([]kmsg.CreateACLsResponseResult, len(req.Creations))
		setResult := func(at int, out backend.Outcome) {
			resp.Results[at].ErrorCode = int16(out.Code)
			resp.Results[at].ErrorMessage = apimsg.Optional(out.Text)
		}
		indexes := map[acl.Resource][]int{} // indexes in req.Creations
		added := map[acl.Resource][]acl.Entry{}
		for i := range req.Creations {
			binding, err := acl.Created(&req.Creations[i])
			if out := s.checkACLs(len(req.Creations), err); out.Code != kerr.None {
				setResult(i, out)
				continue
			}
			indexes[binding.Resource] = append(indexes[binding.Resource], i)
			added[binding.Resource] = append(added[binding.Resource], binding.Entry)
		}
		var updates errgroup.Group
		updates.SetLimit(updatesMax)
		for r := range indexes {
			updates.Go(func() error {
				_, out := s.backend.Security.UpdateACLs(s.ctx, r, acl.Change{Add: added[r]})
				for _, at := range indexes[r] {
					setResult(at, out)
				}
				return nil
			})
		}
		_ = updates.Wait() // each result has its own error
		s.replyToChange(cl, resp)
	})
}

// deleteACLs handles DeleteAcls. An ACL that several filters select is listed with the first.
func (s *Server) deleteACLs(cl *call, req *kmsg.DeleteACLsRequest) {
	cl.background(func() {
		resp := response[*kmsg.DeleteACLsResponse](cl)
		for i := range req.Filters {
			f := &req.Filters[i]
			out := s.checkACLs(len(req.Filters), acl.CheckFilter(f))
			result := kmsg.DeleteACLsResponseResult{ErrorCode: int16(out.Code), ErrorMessage: apimsg.Optional(out.Text)}
			if out.Code == kerr.None {
				for _, r := range s.selectedResources(f) {
					s.deleteEntries(r, f, &result)
				}
			}
			resp.Results = append(resp.Results, result)
		}
		s.replyToChange(cl, resp)
	})
}

// selectedResources returns the resources with ACLs that a filter selects. It always includes a resource that the
// filter names exactly, since another broker may have just written that.
func (s *Server) selectedResources(f *acl.Filter) []acl.Resource {
	exactPattern := f.ResourcePatternType >= acl.Literal // LITERAL or PREFIXED, as opposed to ANY and MATCH
	if f.ResourceType != kmsg.ACLResourceTypeAny && apimsg.Text(f.ResourceName) != "" && exactPattern {
		return []acl.Resource{{Type: f.ResourceType, Pattern: f.ResourcePatternType, Name: *f.ResourceName}}
	}
	set := s.backend.Metadata.Image().ACLs
	return slices.DeleteFunc(set.Resources(f), func(r acl.Resource) bool { return len(set.List(r).Select(f)) == 0 })
}

// deleteEntries deletes the entries of one resource that a filter selects, and adds them to the result.
func (s *Server) deleteEntries(r acl.Resource, f *acl.Filter, result *kmsg.DeleteACLsResponseResult) {
	gone, out := s.backend.Security.UpdateACLs(s.ctx, r, acl.Change{Remove: f})
	if out.Code != kerr.None && len(gone) == 0 { // otherwise each listed ACL carries the error
		result.ErrorCode = int16(out.Code)
		result.ErrorMessage = apimsg.Optional(out.Text)
	}
	for _, e := range apimsg.Distinct(gone) {
		result.MatchingACLs = append(result.MatchingACLs, kmsg.DeleteACLsResponseResultMatchingACL{
			ErrorCode: int16(out.Code), ErrorMessage: apimsg.Optional(out.Text), ResourceType: r.Type, ResourceName: r.Name, ResourcePatternType: r.Pattern,
			Principal: e.Principal, Host: e.Host, Operation: e.Operation, PermissionType: e.Permission,
		})
	}
}
