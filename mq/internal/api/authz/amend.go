package authz

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Most rules have the same two steps. removeDenied takes the denied items out of a list in the request, and makes a
// response entry with an error for each. mergeDenied has those entries appended to the handler's response.

// Amend adds the denied parts of the request to the handler's response, and removes what the client may not see.
func (a *Access) Amend(resp kmsg.Response) {
	for _, change := range a.amendments {
		change(resp)
	}
}

// HasAmendments reports whether Amend has anything to do.
func (a *Access) HasAmendments() bool { return len(a.amendments) > 0 }

// amend registers a change to the handler's response, which runs on the goroutine that sends it.
func amend[Resp kmsg.Response](a *Access, change func(Resp)) {
	a.amendments = append(a.amendments, func(resp kmsg.Response) { change(resp.(Resp)) })
}

// removeDenied removes the items that check denies from a request's list, and returns a refusal for each. The list
// never becomes nil, which often means "all".
func removeDenied[T, R any](requested *[]T, check func(*T) kerr.Code, refusal func(item *T, code int16) R) (refused []R) {
	kept := (*requested)[:0]
	for i := range *requested {
		item := &(*requested)[i]
		if code := check(item); code != kerr.None {
			refused = append(refused, refusal(item, int16(code)))
		} else {
			kept = append(kept, *item)
		}
	}
	*requested = kept
	return refused
}

// mergeDenied registers an amendment that appends the refusals to the same list of the handler's response. left is how
// many items the request still has. mergeDenied returns false if all items were refused, so that the handler need not
// run.
func mergeDenied[Resp kmsg.Response, R any](a *Access, left int, refusals Resp, list func(Resp) *[]R) bool {
	refused := *list(refusals)
	if len(refused) == 0 {
		return true
	}
	amend(a, func(resp Resp) { *list(resp) = append(*list(resp), refused...) })
	return left > 0
}

// permits stores the error code for a whole request in field, and reports whether it is None.
func permits(field *int16, code kerr.Code) bool {
	*field = int16(code)
	return code == kerr.None
}
