package intercept

import (
	"errors"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file makes a request fail with an error code that a test has chosen. It works by reflection on kmsg's messages.
// An entry is an element of a list in a message, at any depth. A Selector picks entries by their subject: the group,
// topic and partition that the entry and those around it name.
//
// For example, to fail partition 1 of a Produce for partitions 0 and 1:
//  1. errorResponse (mirror.go) builds "refused", a response that has only partition 1, with the code.
//  2. prune removes partition 1 from "toServe", a copy of the request. The broker serves that copy.
//  3. overwrite merges refused into the broker's response.
//
// Refuse lists the cases that differ from this one.

// ErrNoPlace is returned with the broker's own response if that has no field for an error code.
var ErrNoPlace = errors.New("its response has no place for an error code")

// Refusal is an error code for the entries that a selector picks.
type Refusal struct {
	Selector
	Code kerr.Code
	// Applied has the broker execute the refused entries too.
	Applied bool
}

// Fits reports whether the response to a request is about anything that could be refused.
func (r Refusal) Fits(req kmsg.Request) bool {
	switch req := req.(type) {
	case *kmsg.MetadataRequest:
		return len(req.Topics) > 0 || allTopics(req) || r.allowsTopLevelCode(req)
	case *kmsg.FetchRequest:
		return len(req.Topics) > 0 || r.allowsTopLevelCode(req)
	}
	return true
}

// allowsTopLevelCode reports whether the code may stand in a response's own ErrorCode. Fetch and Metadata use that
// field for only a few codes.
func (r Refusal) allowsTopLevelCode(req kmsg.Request) bool {
	switch kmsg.Key(req.Key()) {
	case kmsg.Fetch:
		return slices.Contains([]kerr.Code{kerr.FetchSessionIDNotFound, kerr.InvalidFetchSessionEpoch, kerr.FetchSessionTopicIDError}, r.Code)
	case kmsg.Metadata:
		return r.Code == kerr.RebootstrapRequired
	}
	return true
}

// Refuse returns the response in which the picked entries of a request have failed. The broker serves the others. A nil
// response means that the connection has ended or must be closed, which is how a broker refuses a Produce with acks=0.
//
// There are four cases:
//  1. The request is of this project's relay API, which kmsg does not know. Its response has a single code.
//  2. A Fetch or a Metadata request fails in its entries. Nothing is pruned, because a Fetch must keep its session
//     going, and a Metadata response must list the brokers.
//  3. The request fails as a whole.
//  4. Some entries fail, as in the example above.
func (r Refusal) Refuse(req kmsg.Request, serve Serve) (kmsg.Response, error) {
	if req.Key() == relay.Key { // case 1
		if r.Applied && serve(req) == nil {
			return nil, nil
		}
		return &relay.Response{Code: r.Code}, nil
	}

	toServe := kmsg.Key(req.Key()).Request() // a copy of req, which may be changed
	toServe.SetVersion(req.GetVersion())
	if err := wire.Decode(toServe, req.AppendTo(nil)); err != nil {
		return nil, err
	}
	if key := kmsg.Key(req.Key()); key == kmsg.CreateACLs || key == kmsg.DeleteACLs {
		r.Selector = Selector{} // picks all entries, since their results are known only by position
	}

	refused := r.errorResponse(req, req) // the second argument supplies the entries
	if !r.allowsTopLevelCode(req) {      // case 2
		if fetch, ok := toServe.(*kmsg.FetchRequest); ok {
			fetch.MaxWaitMillis = 0 // the error need not wait for records
		}
		return r.overwrite(req, serve(toServe), refused)
	}

	// Case 3 applies if the selector picks the request itself, as by its group, or if no entry can carry the code.
	picksRequest := r.picks(subjectOf(reflect.ValueOf(toServe).Elem()))
	failsFetchSession := req.Key() == kmsg.Fetch.Int16() // a Fetch's top-level codes are all about its session
	if picksRequest || failsFetchSession || !r.showsCode(refused) {
		return r.refuseRequest(req, toServe, refused, serve)
	}
	return unlessAcksZero(req, r.refuseEntries(req, toServe, refused, serve)), nil // case 4
}

// refuseRequest fails a request as a whole, by the response's top-level ErrorCode if it has one.
func (r Refusal) refuseRequest(req, toServe kmsg.Request, refused kmsg.Response, serve Serve) (kmsg.Response, error) {
	if code := field(reflect.ValueOf(refused).Elem(), "ErrorCode"); code.IsValid() {
		code.SetInt(int64(r.Code))
	}
	if !r.showsCode(refused) { // it has neither a top-level code nor entries, but the broker's response may have entries
		return r.overwrite(req, serve(toServe), refused)
	}
	if r.Applied {
		if served := serve(toServe); served == nil {
			return nil, nil
		}
	}
	return unlessAcksZero(req, refused), nil
}

// refuseEntries returns the refused entries together with the broker's results for the others.
func (r Refusal) refuseEntries(req, toServe kmsg.Request, refused kmsg.Response, serve Serve) kmsg.Response {
	if !r.Applied {
		v := reflect.ValueOf(toServe).Elem()
		anyLeft := r.prune(v, subjectOf(v))
		if !anyLeft {
			return refused
		}
	}
	resp, _ := r.overwrite(req, serve(toServe), refused) // refused shows the code, so there is no ErrNoPlace
	return resp
}

// unlessAcksZero returns resp, or nil for a Produce with acks=0.
func unlessAcksZero(req kmsg.Request, resp kmsg.Response) kmsg.Response {
	if Unanswered(req) {
		return nil
	}
	return resp
}

// overwrite puts the refused entries into the broker's response. If there are none, as when a request asks for all
// topics, it fails the picked entries of the response itself.
func (r Refusal) overwrite(req kmsg.Request, resp, refused kmsg.Response) (kmsg.Response, error) {
	if resp == nil {
		return nil, nil
	}
	if !r.showsCode(refused) {
		refused = r.errorResponse(req, resp)
		if !r.showsCode(refused) {
			return resp, ErrNoPlace
		}
	}
	r.graft(reflect.ValueOf(resp).Elem(), reflect.ValueOf(refused).Elem(), subjectOf(reflect.ValueOf(req).Elem()))
	return resp, nil
}

// prune removes the picked entries from v, a request or an entry with the subject sub. v is not to be kept if it is
// picked itself, or has lost all its entries.
func (r Refusal) prune(v reflect.Value, sub subject) (keep bool) {
	if r.picks(sub) {
		return false
	}
	anyRemoved, anyKept := false, false
	lists(v, func(name string, list reflect.Value) {
		kept := list.Slice(0, 0)
		for _, entry := range list.Seq2() {
			stays := r.prune(entry, sub.with(entry, name))
			if stays {
				kept = reflect.Append(kept, entry)
			}
		}
		anyRemoved = anyRemoved || kept.Len() < list.Len()
		anyKept = anyKept || kept.Len() > 0
		list.Set(kept)
	})
	emptied := anyRemoved && !anyKept
	return !emptied
}

// graft puts the picked entries of refused into resp, in place of the entries with the same subject.
func (r Refusal) graft(resp, refused reflect.Value, sub subject) {
	lists(refused, func(name string, list reflect.Value) {
		into := resp.FieldByName(name)
		for _, entry := range list.Seq2() {
			about := sub.with(entry, name)
			at := 0
			for at < into.Len() && !about.same(sub.with(into.Index(at), name)) {
				at++
			}
			switch {
			case at == into.Len(): // resp has no entry with this subject
				into.Set(reflect.Append(into, entry))
			case r.picks(about):
				into.Index(at).Set(entry)
			default: // the picked entries lie deeper, like partitions in a topic
				r.graft(into.Index(at), entry, about)
			}
		}
	})
}

// showsCode reports whether a client would find the code anywhere in a response. It encodes and decodes the response,
// which drops the fields that its version lacks.
func (r Refusal) showsCode(resp kmsg.Response) (found bool) {
	received := kmsg.Key(resp.Key()).Response()
	received.SetVersion(resp.GetVersion())
	if wire.Decode(received, resp.AppendTo(nil)) != nil {
		return false
	}
	walk(reflect.ValueOf(received).Elem(), func(v reflect.Value, _ subject) {
		code := field(v, "ErrorCode")
		found = found || (code.IsValid() && code.Int() == int64(r.Code))
	})
	return found
}
