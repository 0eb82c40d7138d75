package acl

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kmsg"
)

type (
	// Type is a type of resources.
	Type = kmsg.ACLResourceType
	// Pattern says how a resource's name is matched.
	Pattern = kmsg.ACLResourcePatternType
	// Operation is what a principal does.
	Operation = kmsg.ACLOperation
	// Permission allows or denies.
	Permission = kmsg.ACLPermissionType
	// Filter selects ACLs.
	Filter = kmsg.DeleteACLsRequestFilter
)

// The protocol's values, by shorter names.
const (
	Topic   = kmsg.ACLResourceTypeTopic
	Group   = kmsg.ACLResourceTypeGroup
	Cluster = kmsg.ACLResourceTypeCluster
	Txn     = kmsg.ACLResourceTypeTransactionalId

	Literal  = kmsg.ACLResourcePatternTypeLiteral
	Prefixed = kmsg.ACLResourcePatternTypePrefixed

	Allow = kmsg.ACLPermissionTypeAllow
	Deny  = kmsg.ACLPermissionTypeDeny

	All             = kmsg.ACLOperationAll
	Read            = kmsg.ACLOperationRead
	Write           = kmsg.ACLOperationWrite
	Create          = kmsg.ACLOperationCreate
	Delete          = kmsg.ACLOperationDelete
	Alter           = kmsg.ACLOperationAlter
	Describe        = kmsg.ACLOperationDescribe
	ClusterAction   = kmsg.ACLOperationClusterAction
	DescribeConfigs = kmsg.ACLOperationDescribeConfigs
	AlterConfigs    = kmsg.ACLOperationAlterConfigs
	IdempotentWrite = kmsg.ACLOperationIdempotentWrite

	anything = 1 // the value ANY of each of the four enums, in filters
)

const (
	// Wildcard stands for every host, and as a literal name for every resource of a type.
	Wildcard = "*"
	// ClusterName is the name of the one resource of type Cluster.
	ClusterName = "kafka-cluster"
	// UserPrefix begins the principal of a user.
	UserPrefix = "User:"
	// Anonymous is the principal of a client that has not authenticated.
	Anonymous = UserPrefix + "ANONYMOUS"
	everybody = UserPrefix + Wildcard
)

// Names lists the names of an enum's values, as znodes spell them.
type Names []string

// The names of each kind, by value.
var (
	Types       = Names{"Unknown", "Any", "Topic", "Group", "Cluster", "TransactionalId", "DelegationToken", "User"}
	Patterns    = Names{"Unknown", "Any", "Match", "Literal", "Prefixed"}
	Permissions = Names{"Unknown", "Any", "Deny", "Allow"}
	Operations  = Names{
		"Unknown", "Any", "All", "Read", "Write", "Create", "Delete", "Alter", "Describe", "ClusterAction", "DescribeConfigs", "AlterConfigs",
		"IdempotentWrite", "CreateTokens", "DescribeTokens", "TwoPhaseCommit",
	}
)

// Code returns the value of a name, spelled as ClusterAction or CLUSTER_ACTION, or 0 if the name is unknown.
func (n Names) Code(name string) int8 {
	name = strings.ReplaceAll(name, "_", "")
	return int8(max(slices.IndexFunc(n, func(known string) bool { return strings.EqualFold(known, name) }), 0))
}

// Upper returns the name of a value as Kafka's tools print it.
func (n Names) Upper(code int8) string {
	if !n.known(code) {
		code = 0
	}
	var b strings.Builder
	for i, c := range n[code] {
		if i > 0 && unicode.IsUpper(c) {
			b.WriteByte('_')
		}
		b.WriteRune(unicode.ToUpper(c))
	}
	return b.String()
}

func (n Names) known(code int8) bool { return code > 0 && int(code) < len(n) }

// isSpecific reports whether a code is a known value other than ANY, which only filters may use.
func (n Names) isSpecific(code int8) bool { return code != anything && n.known(code) }

// Resource identifies what an ACL protects, such as a topic or all topics with a prefix.
type Resource struct {
	Type    Type
	Pattern Pattern
	Name    string
}

// Entry is what one ACL says about its resource.
type Entry struct {
	Principal, Host string
	Operation       Operation
	Permission      Permission
}

// Binding is one ACL.
type Binding struct {
	Resource
	Entry
}

// CheckPrincipal validates a principal.
func CheckPrincipal(p string) error {
	if !strings.Contains(p, ":") || !utf8.ValidString(p) {
		return fmt.Errorf("principal %.100q is not TYPE:NAME, such as User:alice", p)
	}
	return nil
}

// Created validates a client's creation request and returns its ACL.
func Created(c *kmsg.CreateACLsRequestCreation) (Binding, error) {
	b := Binding{Resource{c.ResourceType, c.ResourcePatternType, c.ResourceName}, Entry{c.Principal, c.Host, c.Operation, c.PermissionType}}
	switch {
	case !Types.isSpecific(int8(b.Type)):
		return b, errors.New("the ACL names no type of resources")
	case b.Pattern != Literal && b.Pattern != Prefixed:
		return b, errors.New("the ACL's pattern is neither LITERAL nor PREFIXED")
	case b.Name == "":
		return b, errors.New("the resource's name is empty")
	case b.Type == Cluster && b.Name != ClusterName:
		return b, fmt.Errorf("the cluster's name is %s, not %.100q", ClusterName, b.Name)
	case b.Principal == linkPrincipal: // it marks a znode whose latest changes are in a journal
		return b, fmt.Errorf("the principal %s is reserved", linkPrincipal)
	}
	return b, b.check()
}

func (e *Entry) check() error {
	switch {
	case !Operations.isSpecific(int8(e.Operation)):
		return errors.New("the ACL names no operation")
	case !Permissions.isSpecific(int8(e.Permission)):
		return errors.New("the ACL neither allows nor denies")
	case !utf8.ValidString(e.Host):
		return fmt.Errorf("host %.100q is not valid text", e.Host)
	}
	return CheckPrincipal(e.Principal)
}

// CheckFilter validates a filter.
func CheckFilter(f *Filter) error {
	resourceKnown := Types.known(int8(f.ResourceType)) && Patterns.known(int8(f.ResourcePatternType))
	entryKnown := Operations.known(int8(f.Operation)) && Permissions.known(int8(f.PermissionType))
	if resourceKnown && entryKnown {
		return nil
	}
	return errors.New("the filter has an unknown type of resources, pattern, operation or permission")
}

// Fits reports whether a filter selects ACLs of the resource.
func (r Resource) Fits(f *Filter) bool {
	// The pattern MATCH also selects the wildcard and the prefixes that cover the filter's name.
	wantsCovering := f.ResourcePatternType == kmsg.ACLResourcePatternTypeMatch
	fitsType := f.ResourceType == anything || f.ResourceType == r.Type
	fitsPattern := f.ResourcePatternType == anything || wantsCovering || f.ResourcePatternType == r.Pattern
	switch {
	case !fitsType || !fitsPattern:
		return false
	case f.ResourceName == nil || *f.ResourceName == r.Name:
		return true
	case r.Pattern == Literal:
		return wantsCovering && r.Name == Wildcard
	}
	return wantsCovering && strings.HasPrefix(*f.ResourceName, r.Name)
}

// Fits reports whether a filter selects the entry, given that it selects the resource.
func (e Entry) Fits(f *Filter) bool {
	fitsPrincipal := f.Principal == nil || *f.Principal == e.Principal
	fitsHost := f.Host == nil || *f.Host == e.Host
	fitsOperation := f.Operation == anything || f.Operation == e.Operation
	fitsPermission := f.PermissionType == anything || f.PermissionType == e.Permission
	return fitsPrincipal && fitsHost && fitsOperation && fitsPermission
}

// Authorizer holds the settings of a broker that checks ACLs. mq.AuthorizerConfig documents the fields.
type Authorizer struct {
	SuperUsers                []string
	AllowEveryoneIfNoACLFound bool
}
