package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/authz"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// This file applies ACLs to a call, which is one request in progress. A method named Can only reports whether the
// client has a right. One named Need also logs a denial, and returns its error code.

// accessOf returns the rights of a call's client, or nil if it may do everything. The server must have an authorizer.
func (s *Server) accessOf(cl *call) *authz.Access {
	client := cl.conn.client
	if cl.forwarded != nil { // another broker has passed the request on, and the original client's rights count
		client = *cl.forwarded
		if client.Principal == "" {
			return nil // the broker's own request
		}
	}
	return s.authorizer.Access(client, cl.key, cl.version)
}

// authorize applies the ACLs to the call's request, and reports whether the handler is to run. If the whole request is
// denied, authorize responds itself. After an error the connection must end.
func (cl *call) authorize() (bool, error) {
	denied := response[kmsg.Response](cl)
	allowed, err := cl.access.Authorize(cl.req, denied)
	if allowed || err != nil {
		return allowed, err
	}

	if p, ok := cl.req.(*kmsg.ProduceRequest); ok && p.Acks == 0 {
		cl.conn.close() // there is no other way to tell the client
	}
	cl.reply(denied)
	return false, nil
}

// NeedRead implements backend.Rights.
func (cl *call) NeedRead(topic zklayout.ID) kerr.Code {
	cl.access.Renew() // the ACLs may have changed while the request waited for records
	return cl.access.NeedTopicID(acl.Read, topic)
}

// CanWrite implements backend.Rights.
func (cl *call) CanWrite(topic string) bool { return cl.access.Can(acl.Write, acl.Topic, topic) }

// NeedWrite implements backend.Rights.
func (cl *call) NeedWrite(topic string) kerr.Code {
	if topicname.Internal(topic) {
		return kerr.InvalidTopicException
	}
	return cl.access.Need(acl.Write, acl.Topic, topic)
}

// The bits of authorized operations (KIP-430). Without an authorizer a client has all of them.
const (
	mayRead              = 1 << 3
	mayWrite             = 1 << 4
	mayCreate            = 1 << 5
	mayDelete            = 1 << 6
	mayAlter             = 1 << 7
	mayDescribe          = 1 << 8
	mayActAsBroker       = 1 << 9
	mayDescribeConfigs   = 1 << 10
	mayAlterConfigs      = 1 << 11
	mayWriteIdempotently = 1 << 12

	topicOperations   = mayRead | mayWrite | mayCreate | mayDelete | mayAlter | mayDescribe | mayDescribeConfigs | mayAlterConfigs
	clusterOperations = mayCreate | mayAlter | mayDescribe | mayActAsBroker | mayDescribeConfigs | mayAlterConfigs | mayWriteIdempotently
	groupOperations   = mayRead | mayDelete | mayDescribe | mayDescribeConfigs | mayAlterConfigs
)
