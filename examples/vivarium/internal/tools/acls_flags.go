package tools

import (
	"cmp"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

// aclResource is a type of resources, with its operations, and those of them that --producer and --consumer stand for.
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

// allOr returns a flag's values without blanks around them.
func (f *flags) allOr(name, otherwise string) []string {
	values := f.all(name)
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
		f.refuseController(), f.oneOf("bootstrap-server", "authorizer-properties"), f.oneOf("add", "list", "remove"),
		f.excludes("list", "producer", "consumer", "allow-principal", "deny-principal", "allow-host", "deny-host"),
		f.excludes("producer", "operation", "deny-principal"), f.excludes("consumer", "operation", "deny-principal"),
		f.needs("principal", "list"), f.needs("idempotent", "producer"), f.needs("producer consumer", "topic"), f.needs("consumer", "group"),
		f.needs("add remove", "topic", "group", "cluster", "transactional-id", "delegation-token", "user-principal"),
		f.needs("allow-host producer consumer", "allow-principal"), f.needs("deny-host", "deny-principal"),
	)
	if !f.has("producer") {
		err = cmp.Or(err, f.excludes("consumer", "cluster", "transactional-id"))
	}
	if !f.has("list") { // with --remove --operation alone, the script removes the other operations too
		err = cmp.Or(err, f.needs("add operation", "allow-principal", "deny-principal"))
	}
	return err
}

func parseACLFlags(f *flags) (targets []aclTarget, _ error) {
	if err := checkACLFlags(f); err != nil {
		return nil, err
	}
	patterns := []string{"LITERAL", "PREFIXED", "MATCH", "ANY"}
	if f.has("add") {
		patterns = patterns[:2]
	}
	pattern := spelled(patterns, cmp.Or(f.text("resource-pattern-type"), "LITERAL"))
	if pattern == "" {
		return nil, usagef("--resource-pattern-type %q is none of %s", f.text("resource-pattern-type"), strings.Join(patterns, ", "))
	}
	for _, r := range aclResources {
		if !f.has(r.flag) {
			continue
		}
		operations, err := r.chosenOperations(f)
		if err != nil {
			return nil, err
		}
		if len(operations) == 0 {
			continue // the role needs nothing of it
		}
		for _, name := range f.allOr(r.flag, "") {
			res := mq.ACL{Resource: r.kind, Name: name, Pattern: mq.ACLPattern(strings.TrimPrefix(pattern, "ANY"))}
			if r.kind == mq.ACLCluster {
				res.Name, res.Pattern = "kafka-cluster", mq.ACLLiteral
			}
			targets = append(targets, aclTarget{res, slices.Concat(namedACLs(f, res, "allow", operations), namedACLs(f, res, "deny", operations))})
		}
	}
	return targets, nil
}

func (r aclResource) chosenOperations(f *flags) (chosen []string, _ error) {
	if f.has("producer") {
		chosen = strings.Fields(r.producer)
	}
	if f.has("consumer") {
		chosen = append(chosen, strings.Fields(r.consumer)...)
	}
	if f.has("producer", "consumer") {
		return chosen, nil
	}
	valid := append(strings.Fields(r.operations), "ALL")
	for _, name := range f.allOr("operation", "All") {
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
	for _, principal := range f.all(permission + "-principal") {
		for _, host := range f.allOr(permission+"-host", "*") {
			for _, operation := range operations {
				if a.Principal, a.Host, a.Operation = strings.TrimSpace(principal), host, mq.ACLOperation(operation); !slices.Contains(all, a) {
					all = append(all, a)
				}
			}
		}
	}
	return all
}
