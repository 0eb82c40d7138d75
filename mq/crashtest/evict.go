package crashtest

import (
	"context"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

const (
	evictionPeriod  = 500 * time.Millisecond
	evictionTimeout = 3 * time.Second
)

// evictor removes a service's dead and cut-off processes from their consumer groups, so that a test in real time need
// not wait for their sessions to time out. Short session timeouts would not do: they would have to suit each client's
// heartbeat interval, and would also expire for healthy members on a busy machine.
//
// The evictor ignores errors, since faults hit its requests too and it soon tries again.
type evictor struct {
	cluster *mqtest.Cluster
	client  *mq.Client
	service *service
}

func (e evictor) run(ctx context.Context) {
	for retry.Sleep(ctx, evictionPeriod) == nil {
		e.sweep(ctx)
	}
}

func (e evictor) sweep(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, evictionTimeout)
	defer cancel()
	groups, _ := e.client.ListGroups(ctx)
	for _, group := range groups {
		info, _ := e.client.DescribeGroup(ctx, group.Group)
		for _, member := range info.Members {
			p := e.service.processOn(strings.TrimPrefix(member.Host, "/"))
			if p != nil && (p.killed.Load() || p.cutOff.Load()) {
				e.evict(ctx, group.Group, member.ID)
			}
		}
	}
}

// evict sends LeaveGroup on behalf of a member to every running broker. All but the coordinator refuse it.
func (e evictor) evict(ctx context.Context, group, member string) {
	for _, id := range e.cluster.IDs() {
		if e.cluster.Broker(id) != nil {
			req := &kmsg.LeaveGroupRequest{Group: group, MemberID: member, Members: []kmsg.LeaveGroupRequestMember{{MemberID: member}}}
			_, _ = e.client.RoundTrip(ctx, id, req)
		}
	}
}
