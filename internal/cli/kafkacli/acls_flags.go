package kafkacli

import (
	"cmp"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

// This file turns the flags of "vivarium acls", which are those of kafka-acls.sh, into ACLs. With --list and --remove
// those ACLs are filters. --producer and --consumer are roles: shorthands for the operations that such a client needs.

// aclResource is a resource type with its valid operations, and the subsets that --producer and --consumer grant.
type aclResource struct {
	flag                           string
	kind                           mq.ACLResource
	operations, producer, consumer string
}

var aclResources = []aclResource{
	{"topic", mq.ACLTopic, "READ WRITE CREATE DELETE ALTER DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS", "WRITE DESCRIBE CREATE", "READ DESCRIBE"},
	{"group", mq.ACLGroup, "READ DELETE DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS", "", "READ"},
	{"cluster", mq.ACLCluster, "CREATE ALTER DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS CLUSTER_ACTION IDEMPOTENT_WRITE", "", ""},
	{"idempotent", mq.ACLCluster, "IDEMPOTENT_WRITE", "IDEMPOTENT_WRITE", ""},
	{"transactional-id", mq.ACLTransactionalID, "WRITE DESCRIBE TWO_PHASE_COMMIT", "WRITE DESCRIBE", ""},
	{"delegation-token", "DELEGATION_TOKEN", "DESCRIBE", "", ""},
	{"user-principal", "USER", "CREATE_TOKENS DESCRIBE_TOKENS", "", ""},
}

// aclTarget is a resource that the flags name, and the ACLs that they name for it.
type aclTarget struct {
	resource mq.ACL // without principal, host, operation and permission
	acls     []mq.ACL
}

// flagValuesOr returns a flag's trimmed values. If the flag is not given, it returns the argument otherwise.
func (f *flags) flagValuesOr(name, otherwise string) []string {
	values := f.flagValues(name)
	if len(values) == 0 {
		return []string{otherwise}
	}
	for i := range values {
		values[i] = strings.TrimSpace(values[i])
	}
	return values
}

func checkACLFlags(f *flags) error {
	for _, g := range f.given {
		kind, name, _ := strings.Cut(strings.TrimSpace(g.value), ":")
		switch g.name {
		case "allow-principal", "deny-principal":
			if kind == "" || name == "" {
				return usagef("%s %q is not like User:NAME", g.typed, g.value)
			}
		case "topic", "group", "transactional-id", "delegation-token", "user-principal", "allow-host", "deny-host":
			if strings.TrimSpace(g.value) == "" { // in a filter it would mean all
				return usagef("%s is empty", g.typed)
			}
		}
	}

	err := cmp.Or(
		f.refuseController(),
		f.exactlyOneOf("bootstrap-server", "authorizer-properties"),
		f.exactlyOneOf("add", "list", "remove"),
		f.excludes("list", "producer", "consumer", "allow-principal", "deny-principal", "allow-host", "deny-host"),
		f.excludes("producer", "operation", "deny-principal"),
		f.excludes("consumer", "operation", "deny-principal"),
		f.ifGiven("principal", "json").require("list"),
		f.ifGiven("idempotent").require("producer"),
		f.ifGiven("producer", "consumer").require("topic"),
		f.ifGiven("consumer").require("group"),
		f.ifGiven("add", "remove").requireAnyOf("topic", "group", "cluster", "transactional-id", "delegation-token", "user-principal"),
		f.ifGiven("allow-host", "producer", "consumer").require("allow-principal"),
		f.ifGiven("deny-host").require("deny-principal"),
	)
	if !f.hasFlag("producer") {
		err = cmp.Or(err, f.excludes("consumer", "cluster", "transactional-id"))
	}

	// --operation needs a principal even with --remove. Without one, Kafka's script would remove the ACLs of the other
	// operations too.
	if !f.hasFlag("list") {
		err = cmp.Or(err, f.ifGiven("add", "operation").requireAnyOf("allow-principal", "deny-principal"))
	}
	return err
}

// parseACLFlags validates the flags of "vivarium acls", and returns one target for each resource that they name.
func parseACLFlags(f *flags) (targets []aclTarget, _ error) {
	if err := checkACLFlags(f); err != nil {
		return nil, err
	}
	patterns := []string{"LITERAL", "PREFIXED", "MATCH", "ANY"}
	if f.hasFlag("add") {
		patterns = patterns[:2] // MATCH and ANY are only for filters
	}

	pattern := findIgnoringCase(patterns, cmp.Or(f.flagText("resource-pattern-type"), "LITERAL"))
	if pattern == "" {
		return nil, usagef("--resource-pattern-type %q is none of %s", f.flagText("resource-pattern-type"), strings.Join(patterns, ", "))
	}
	if pattern == "ANY" {
		pattern = "" // an empty field of a filter matches anything
	}

	for _, r := range aclResources {
		if !f.hasFlag(r.flag) {
			continue
		}
		operations, err := r.chosenOperations(f)
		if err != nil {
			return nil, err
		}
		if len(operations) == 0 {
			continue // the chosen role, --producer or --consumer, needs no ACL on this resource
		}
		for _, name := range f.flagValuesOr(r.flag, "") {
			res := mq.ACL{Resource: r.kind, Name: name, Pattern: mq.ACLPattern(pattern)}
			if r.kind == mq.ACLCluster {
				res.Name = "kafka-cluster"
				res.Pattern = mq.ACLLiteral
			}
			targets = append(targets, aclTarget{res, slices.Concat(namedACLs(f, res, "allow", operations), namedACLs(f, res, "deny", operations))})
		}
	}
	return targets, nil
}

// chosenOperations returns the operations of the given roles or, without a role, those of --operation.
func (r aclResource) chosenOperations(f *flags) (chosen []string, _ error) {
	if f.hasFlag("producer") {
		chosen = strings.Fields(r.producer)
	}
	if f.hasFlag("consumer") {
		chosen = append(chosen, strings.Fields(r.consumer)...)
	}
	if f.hasFlag("producer", "consumer") {
		return chosen, nil
	}

	valid := append(strings.Fields(r.operations), "ALL")
	for _, name := range f.flagValuesOr("operation", "All") {
		i := slices.IndexFunc(valid, func(v string) bool { return strings.EqualFold(v, name) || strings.EqualFold(camelCase(v), name) })
		if i < 0 {
			return nil, usagef("--operation %q does not fit --%s, which has %s", name, r.flag, strings.Join(valid, ", "))
		}
		chosen = append(chosen, valid[i])
	}
	return chosen, nil
}

// namedACLs returns every combination of the principals and hosts that are to be allowed, or denied.
func namedACLs(f *flags, a mq.ACL, permission string, operations []string) (all []mq.ACL) {
	a.Permission = mq.ACLPermission(strings.ToUpper(permission))
	for _, principal := range f.flagValues(permission + "-principal") {
		for _, host := range f.flagValuesOr(permission+"-host", "*") {
			for _, operation := range operations {
				a.Principal = strings.TrimSpace(principal)
				a.Host = host
				a.Operation = mq.ACLOperation(operation)
				if !slices.Contains(all, a) {
					all = append(all, a)
				}
			}
		}
	}
	return all
}
