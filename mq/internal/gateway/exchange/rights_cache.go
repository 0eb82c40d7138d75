package exchange

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
)

// rightsCache asks the brokers what a principal may do, and caches the responses. The gateway needs them wherever no
// broker sees the user: for exchanges, for exclusive queues, and for what the gateway does with its own login.
type rightsCache struct {
	*session
	own        *user // the gateway's own login
	entriesMax int

	entries    map[rightsKey]rights
	authorizer authorizerCheck
}

// rightsKey identifies cached rights. It includes the login that asked, so that a login whose password was withdrawn
// cannot use the results of a later login.
type rightsKey struct {
	asker     userKey
	principal string // empty for the gateway's own
	topic     string
	group     bool // the rights are those to the share group of the topic's name
}

type rights struct {
	allowed []mq.ACLOperation
	asked   time.Time
}

// rightsMax bounds the cached rights, to about a tenth of the memory budget at 500 bytes each. Without a bound, clients
// could fill the cache by naming ever new topics.
func (cfg *Settings) rightsMax() int { return cfg.budgetBytes() / 5000 }

// permits reports whether the brokers let a principal do something to a topic. It asks them as u. A permission is
// remembered for checkPeriod, and for longer while the brokers do not respond.
func (r *rightsCache) permits(ctx context.Context, u *user, principal string, op mq.ACLOperation, topic string) (bool, error) {
	const cacheRefusal = false
	return r.permitsKey(ctx, u, rightsKey{asker: u.key, principal: principal, topic: topic}, op, cacheRefusal)
}

// permitsKey is like permits, but takes any key. What it does depends on the cached entry:
//
//	the entry                           permitsKey
//	permits, younger than checkPeriod   returns true without a request
//	permits, older                      asks again, and renews the entry if no response comes within a second
//	refuses, or is missing              asks, and fails if no response comes within requestTimeout
//
// So a new right works at once, and an outage of the brokers withdraws none. With cacheRefusal, an entry that refuses
// is reused and renewed just like one that permits.
func (r *rightsCache) permitsKey(ctx context.Context, u *user, key rightsKey, op mq.ACLOperation, cacheRefusal bool) (bool, error) {
	r.mu.Lock()
	known, found := r.entries[key]
	r.mu.Unlock()
	if !found && key.principal == "" && r.allowsEverything(ctx) { // the gateway's own rights then need no entry
		return true, nil
	}

	permitted := slices.Contains(known.allowed, op)
	reusable := permitted || (found && cacheRefusal)
	if reusable && time.Since(known.asked) < checkPeriod {
		return permitted, nil
	}
	timeout := requestTimeout
	if reusable {
		timeout = time.Second
	}

	// The request names the principal only if the gateway's login asks on that principal's behalf.
	principal := key.principal
	ask := u.kafka.AuthorizedOperations
	if key.group {
		ask = r.groupOperations // always uses the gateway's login
	} else if u != r.own {
		principal = "" // the user asks for its own rights
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	allowed, err := ask(ctx, principal, key.topic)
	if reusable && errors.Is(err, context.DeadlineExceeded) {
		allowed = known.allowed
	} else if err != nil {
		return false, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for other := range r.entries { // a full cache drops a random entry
		if len(r.entries) < r.entriesMax {
			break
		}
		delete(r.entries, other)
	}
	r.entries[key] = rights{allowed, time.Now()}
	return slices.Contains(allowed, op), nil
}

// pruneLocked drops the entries that are too old to bridge an outage of the brokers.
func (r *rightsCache) pruneLocked() {
	maps.DeleteFunc(r.entries, func(_ rightsKey, cached rights) bool { return time.Since(cached.asked) > outageMax })
}

// authorizerCheck is what the brokers last said about their authorizer. With neither flag set, that is unknown.
type authorizerCheck struct {
	present bool // they have one; once this is set, they are not asked again
	absent  bool // they have none; a timeout keeps this, and any other failure clears it
	asked   time.Time
}

// allowsEverything reports whether the brokers have no authorizer, which saves a request for each queue. The result is
// remembered for as long as a permission.
func (r *rightsCache) allowsEverything(ctx context.Context) bool {
	r.mu.Lock()
	last := r.authorizer
	r.mu.Unlock()
	if last.present || time.Since(last.asked) < checkPeriod {
		return last.absent
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	hasACLs, err := r.hasACLs(ctx)
	check := authorizerCheck{present: err == nil && hasACLs, absent: err == nil && !hasACLs, asked: time.Now()}
	if errors.Is(err, context.DeadlineExceeded) {
		check.absent = last.absent
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.authorizer = check
	return check.absent
}

// hasACLs reports whether the brokers have an authorizer. Any DescribeACLs request shows that: brokers without one
// respond with ErrSecurityDisabled, and only brokers with one can deny the request.
func (r *rightsCache) hasACLs(ctx context.Context) (bool, error) {
	_, err := r.own.kafka.DescribeACLs(ctx, mq.ACLFilter{Name: r.name})
	if errors.Is(err, mq.ErrSecurityDisabled) {
		return false, nil
	}
	return true, gateway.Ignore(err, mq.ErrClusterAuthorizationFailed)
}

// groupNeeds is what a receiver needs on its share group.
var groupNeeds = []mq.ACLOperation{mq.ACLRead, mq.ACLDescribeConfigs}

// groupOperations returns the operations in groupNeeds that a principal may perform on a share group. Brokers report
// another principal's rights only for topics, so the gateway evaluates the ACLs itself. The gateway does not know which
// host the brokers see, so an ACL for one host can only deny.
func (r *rightsCache) groupOperations(ctx context.Context, principal, name string) (allowed []mq.ACLOperation, _ error) {
	acls, err := r.own.kafka.DescribeACLs(ctx, mq.ACLFilter{Name: name, Pattern: mq.ACLMatch})
	if err != nil {
		return groupNeeds, gateway.Ignore(err, mq.ErrSecurityDisabled) // brokers without an authorizer allow everything
	}

	onTopic, err := r.own.kafka.AuthorizedOperations(ctx, principal, name)
	if err != nil {
		return nil, err
	}

	hasAnyACL := func(resource mq.ACLResource) bool {
		return slices.ContainsFunc(acls, func(a mq.ACL) bool { return a.Resource == resource })
	}
	hasMatchingACL := func(resource mq.ACLResource, permission mq.ACLPermission, op mq.ACLOperation) bool {
		return slices.ContainsFunc(acls, func(a mq.ACL) bool {
			return a.Resource == resource && a.Permission == permission && aclCovers(a, principal, op)
		})
	}

	// The ACLs do not show who is a super user, or whether allow.everyone.if.no.acl.found is set. But one of the two
	// must hold if the principal may read the topic of the same name although no ACL allows that:
	//   - If the topic has ACLs, the principal is a super user, and may use the group too.
	//   - If the group has no ACLs, either reason opens the group.
	//   - Otherwise the reason is unknown, and the group's ACLs decide.
	readsTopicWithoutACL := slices.Contains(onTopic, mq.ACLRead) && !hasMatchingACL(mq.ACLTopic, mq.ACLAllow, mq.ACLRead)
	needsNoACL := readsTopicWithoutACL && (hasAnyACL(mq.ACLTopic) || !hasAnyACL(mq.ACLGroup))
	for _, op := range groupNeeds {
		denied := hasMatchingACL(mq.ACLGroup, mq.ACLDeny, op)
		if !denied && (needsNoACL || opensGroup(acls, principal, op)) {
			allowed = append(allowed, op)
		}
	}
	return allowed, nil
}

// opensGroup reports whether one of the ACLs allows a principal an operation on a group, from every host.
func opensGroup(acls []mq.ACL, principal string, op mq.ACLOperation) bool {
	return slices.ContainsFunc(acls, func(a mq.ACL) bool {
		allowsEveryHost := a.Resource == mq.ACLGroup && a.Permission == mq.ACLAllow && a.Host == "*"
		implied := op == mq.ACLDescribeConfigs && aclCovers(a, principal, mq.ACLAlterConfigs)
		return allowsEveryHost && (aclCovers(a, principal, op) || implied)
	})
}

func aclCovers(a mq.ACL, principal string, op mq.ACLOperation) bool {
	matchesPrincipal := a.Principal == principal || a.Principal == "User:*"
	return matchesPrincipal && (a.Operation == op || a.Operation == mq.ACLAll)
}
