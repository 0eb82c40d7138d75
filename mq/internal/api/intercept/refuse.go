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

// A test can fail some entries of a request, such as one partition, while the broker serves the others:
//  1. errorResponse builds a response that has only the picked entries, each with the error code (mirror.go).
//  2. prune removes those entries from a copy of the request, and the broker serves the copy.
//  3. overwrite merges the failed entries into the broker's response.
//
// This works by reflection on the messages of kmsg. An entry is an element of a list in a message, at any depth. Its
// subject is what it is about, such as a topic and a partition, by its own fields and those of the entries around it.
// The Selector picks entries by their subjects.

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
		return len(req.Topics) > 0 || allTopics(req) || r.isTopLevel(req)
	case *kmsg.FetchRequest:
		return len(req.Topics) > 0 || r.isTopLevel(req)
	}
	return true
}

// isTopLevel reports whether the code belongs in a response's own ErrorCode. Fetch and Metadata use that field for only
// a few codes.
func (r Refusal) isTopLevel(req kmsg.Request) bool {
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
func (r Refusal) Refuse(req kmsg.Request, serve Serve) (kmsg.Response, error) {
	if req.Key() == relay.Key { // this project's own API, which kmsg does not know
		if r.Applied && serve(req) == nil {
			return nil, nil
		}
		return &relay.Response{Code: r.Code}, nil
	}

	rest := kmsg.Key(req.Key()).Request() // a copy of req, for the broker to serve
	rest.SetVersion(req.GetVersion())
	if err := wire.Decode(rest, req.AppendTo(nil)); err != nil {
		return nil, err
	}
	if key := kmsg.Key(req.Key()); key == kmsg.CreateACLs || key == kmsg.DeleteACLs {
		r.Selector = Selector{} // their results are known only by position, so all fail
	}

	failed := r.errorResponse(req, req)
	if !r.isTopLevel(req) {
		// The broker serves the whole request: a Fetch must keep its session going, and a Metadata response must list
		// the brokers. The error need not wait for records.
		if fetch, ok := rest.(*kmsg.FetchRequest); ok {
			fetch.MaxWaitMillis = 0
		}
		return r.overwrite(req, serve(rest), failed)
	}

	restValue := reflect.ValueOf(rest).Elem()
	// The request fails as a whole if it is picked itself, or if no entry can show the code. A Fetch gets here only
	// with an error of its session.
	failsWhole := r.picks(subjectOf(restValue)) || req.Key() == kmsg.Fetch.Int16() || !r.carries(failed)
	if code := field(reflect.ValueOf(failed).Elem(), "ErrorCode"); failsWhole && code.IsValid() {
		code.SetInt(int64(r.Code))
	}
	if !r.carries(failed) { // the request has no entries, like a DescribeLogDirs for all directories
		return r.overwrite(req, serve(rest), nil)
	}

	needsOtherResults := !failsWhole
	if needsOtherResults && !r.Applied {
		needsOtherResults = r.prune(restValue, subjectOf(restValue))
	}
	if needsOtherResults {
		failed, _ = r.overwrite(req, serve(rest), failed) // failed carries the code, so there is no ErrNoPlace
	} else if r.Applied && serve(rest) == nil {
		return nil, nil
	}
	if Unanswered(req) { // a Produce with acks=0
		return nil, nil
	}
	return failed, nil
}

// overwrite puts failed entries into the broker's response. If there are none, it fails the response's own entries.
func (r Refusal) overwrite(req kmsg.Request, resp, failed kmsg.Response) (kmsg.Response, error) {
	if resp == nil {
		return nil, nil
	}
	if failed == nil || !r.carries(failed) {
		failed = r.errorResponse(req, resp)
	}
	if !r.carries(failed) {
		return resp, ErrNoPlace
	}
	r.graft(reflect.ValueOf(resp).Elem(), reflect.ValueOf(failed).Elem(), subjectOf(reflect.ValueOf(req).Elem()))
	return resp, nil
}

// prune removes the picked entries from v. It returns false if v itself is picked, or has lost all its entries.
func (r Refusal) prune(v reflect.Value, sub subject) bool {
	if r.picks(sub) {
		return false
	}
	removed, left := false, false
	lists(v, func(name string, list reflect.Value) {
		kept := list.Slice(0, 0)
		for _, entry := range list.Seq2() {
			if r.prune(entry, sub.with(entry, name)) {
				kept = reflect.Append(kept, entry)
			}
		}
		removed = removed || kept.Len() < list.Len()
		left = left || kept.Len() > 0
		list.Set(kept)
	})
	return left || !removed
}

// graft puts the picked entries of failed into resp, in place of the entries with the same subject.
func (r Refusal) graft(resp, failed reflect.Value, sub subject) {
	lists(failed, func(name string, list reflect.Value) {
		into := resp.FieldByName(name)
		for _, entry := range list.Seq2() {
			about := sub.with(entry, name)
			at := 0
			for at < into.Len() && !about.same(sub.with(into.Index(at), name)) {
				at++
			}
			switch {
			case at == into.Len():
				into.Set(reflect.Append(into, entry))
			case r.picks(about):
				into.Index(at).Set(entry)
			default:
				r.graft(into.Index(at), entry, about)
			}
		}
	})
}

// carries reports whether a client would find the code in a response, which depends on its version.
func (r Refusal) carries(resp kmsg.Response) (found bool) {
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
