package api

import (
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/quota"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
)

// As in Kafka on ZooKeeper, a user's SCRAM credentials are stored in the same configuration as the user's quotas, each
// under its mechanism's name. That is why this file names users by quota.Entity.

// describeUserSCRAMCredentials (KIP-554) returns mechanisms and iteration counts, and no secrets.
func (s *Server) describeUserSCRAMCredentials(cl *call, req *kmsg.DescribeUserSCRAMCredentialsRequest) {
	resp := response[*kmsg.DescribeUserSCRAMCredentialsResponse](cl)
	configs := s.backend.Metadata.Image().ClientConfigs
	requested := map[string]int{} // how often the request names each user
	for _, u := range req.Users {
		requested[u.Name]++
	}
	listsAll := len(req.Users) == 0
	if listsAll {
		for e := range hashtrie.All(configs) {
			requested[e.User.Name] = 1
		}
	}

	for _, user := range slices.Sorted(maps.Keys(requested)) {
		r := kmsg.DescribeUserSCRAMCredentialsResponseResult{User: user}
		for _, m := range sasl.SCRAMs {
			if c, ok := sasl.ParseCredential(hashtrie.Get(configs, quota.Entity{User: quota.Named(user)})[m.Name]); ok {
				r.CredentialInfos = append(r.CredentialInfos, kmsg.DescribeUserSCRAMCredentialsResponseResultCredentialInfo{Mechanism: m.Code, Iterations: int32(c.Iterations)})
			}
		}
		switch {
		case requested[user] > 1:
			r.ErrorCode = int16(kerr.DuplicateResource)
			r.ErrorMessage = new("the user is named twice")
			r.CredentialInfos = nil
		case r.CredentialInfos == nil && listsAll:
			continue
		case r.CredentialInfos == nil:
			r.ErrorCode = int16(kerr.ResourceNotFound)
			r.ErrorMessage = new("the user has no password")
		}
		resp.Results = append(resp.Results, r)
	}
	cl.reply(resp)
}

// saltBytesMax bounds a salt, which the broker sends to every client that names the user.
const saltBytesMax = 1024

// passwordChanges are the changes for one user, which are applied together.
type passwordChanges struct {
	credentials map[string]string // by mechanism; an empty value deletes the password
	refusal     backend.Outcome
}

// add records a new password, or a deletion if u is nil.
func (p *passwordChanges) add(user string, mechanism int8, u *kmsg.AlterUserSCRAMCredentialsRequestUpsertion) {
	m := sasl.SCRAMByCode(mechanism)
	switch {
	case user == "":
		p.refusal = backend.Outcome{Code: kerr.UnacceptableCredential, Text: "the user's name is empty"}
		return
	case m == nil:
		p.refusal = backend.Outcome{Code: kerr.UnsupportedSASLMechanism, Text: fmt.Sprintf("%d is not a SCRAM mechanism", mechanism)}
		return
	}

	if _, twice := p.credentials[m.Name]; twice {
		p.refusal = backend.Outcome{Code: kerr.DuplicateResource, Text: "the request changes this password twice"}
	}
	p.credentials[m.Name] = ""
	if u == nil {
		return
	}

	err := sasl.CheckIterations(int(u.Iterations))
	if len(u.Salt) == 0 || len(u.Salt) > saltBytesMax || len(u.SaltedPassword) == 0 {
		err = fmt.Errorf("the password is empty, or its salt is not of 1 to %d bytes", saltBytesMax)
	}
	if err != nil {
		p.refusal = backend.Outcome{Code: kerr.UnacceptableCredential, Text: err.Error()}
		return
	}
	p.credentials[m.Name] = m.Credential(u.SaltedPassword, u.Salt, int(u.Iterations)).Encode()
}

// apply returns the function that makes the changes. Only its first call refuses to delete a missing password: a retry
// may be seeing the result of the first attempt.
func (p *passwordChanges) apply() func(map[string]string) backend.Outcome {
	isRetry := false
	return func(config map[string]string) backend.Outcome {
		for mechanism, credential := range p.credentials {
			if credential == "" && config[mechanism] == "" && !isRetry {
				return backend.Outcome{Code: kerr.ResourceNotFound, Text: "the user has no password for " + mechanism}
			}
		}
		isRetry = true
		applyChanges(config, p.credentials)
		return backend.Outcome{}
	}
}

func (s *Server) alterUserSCRAMCredentials(cl *call, req *kmsg.AlterUserSCRAMCredentialsRequest) {
	users := apimsg.AlteredUsers(req)
	changes := map[string]*passwordChanges{}
	for _, user := range users {
		changes[user] = &passwordChanges{credentials: map[string]string{}}
	}
	for _, d := range req.Deletions {
		changes[d.Name].add(d.Name, d.Mechanism, nil)
	}
	for _, u := range req.Upsertions { // before the handler returns, because the bytes alias the frame
		changes[u.Name].add(u.Name, u.Mechanism, &u)
	}
	cl.background(func() {
		resp := response[*kmsg.AlterUserSCRAMCredentialsResponse](cl)
		for _, user := range users {
			out := changes[user].refusal
			if out.Code == kerr.None {
				out = s.backend.Security.UpdateClientConfig(s.ctx, quota.Entity{User: quota.Named(user)}, changes[user].apply())
			}
			resp.Results = append(resp.Results, kmsg.AlterUserSCRAMCredentialsResponseResult{User: user, ErrorCode: int16(out.Code), ErrorMessage: apimsg.Optional(out.Text)})
		}
		s.replyToChange(cl, resp)
	})
}
