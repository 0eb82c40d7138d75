package kafkacli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq"
)

// This file implements "vivarium acls". It expands the flags into resources with their ACLs, and then adds, removes or
// lists those through the brokers or directly in ZooKeeper.

var aclsTool = &tool{
	name: "acls", script: "kafka-acls", about: "adds, lists and removes ACLs", run: acls,
	flags: []flag{
		bootstrapFlag, secretFlag, configFileFlag, controllerFlag, zookeeperTLSFlag, jsonFlag,
		{"authorizer-properties", "KEY=VALUE…", "zookeeper.connect=HOST:PORT, to work on the znodes without a broker"},
		{"authorizer", "CLASS", "only Kafka's AclAuthorizer"},
		{"add", "", "add ACLs"},
		{"list", "", "print them"},
		{"remove", "", "remove them; all of the resource if no principal is named"},
		{"force", "", "remove without asking"},
		{"topic", "NAME…", "a topic, or *"},
		{"group", "NAME…", "a group, or *"},
		{"cluster", "", "the cluster"},
		{"transactional-id", "ID…", "a transactional id, or *"},
		{"delegation-token", "ID…", "a token, on Apache Kafka"},
		{"user-principal", "User:NAME…", "the owner of tokens, on Apache Kafka"},
		{"resource-pattern-type", "TYPE", "literal (the default) or prefixed; to list or remove also any or match"},
		{"allow-principal", "User:NAME…", "a principal to allow"},
		{"deny-principal", "User:NAME…", "a principal to deny"},
		{"allow-host", "ADDRESS…", "from where it is allowed; the default is *"},
		{"deny-host", "ADDRESS…", "from where it is denied; the default is *"},
		{"operation", "NAME…", "Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs, ClusterAction, IdempotentWrite or All (the default)"},
		{"producer", "", "the operations that a producer needs"},
		{"idempotent", "", "also IdempotentWrite on the cluster"},
		{"consumer", "", "the operations that a consumer needs"},
		{"principal", "[User:NAME]…", "list only the ACLs of this principal"},
	},
	reportFailure: func(c *call, err error) int {
		c.printf("Error while executing ACL command: %s\n", javaExceptionText(err))
		return 1
	},
}

// aclStore keeps ACLs, through the brokers or directly in ZooKeeper.
type aclStore interface {
	CreateACLs(context.Context, ...mq.ACL) error
	DescribeACLs(context.Context, mq.ACLFilter) ([]mq.ACL, error)
	DeleteACLs(context.Context, ...mq.ACLFilter) ([]mq.ACL, error)
}

func acls(c *call) error {
	targets, err := parseACLFlags(c.flags)
	if err != nil {
		return err
	}

	store, err := openACLs(c)
	if err != nil {
		return err
	}
	switch {
	case c.hasFlag("list"):
		return listACLs(c, store, targets)
	case c.hasFlag("add"):
		err = addACLs(c, store, targets)
	default:
		err = removeACLs(c, store, targets)
	}
	if err != nil {
		return err
	}

	c.awaitPropagation()
	if c.outputRelease == kafka2 { // its script prints the resulting ACLs
		return listACLs(c, store, targets)
	}
	return nil
}

func openACLs(c *call) (aclStore, error) {
	if !c.hasFlag("authorizer-properties") {
		err := c.connect(adminClientID)
		return c.client, err
	}

	if class := className(c.flagText("authorizer")); class != "" && class != "AclAuthorizer" && class != "SimpleAclAuthorizer" {
		return nil, usagef("--authorizer %s %s", c.flagText("authorizer"), unsupportedJavaClass)
	}
	s, _ := c.readSettings("", "authorizer-properties") // fails only with a file
	if !s.has("zookeeper.connect") {
		return nil, usagef("--authorizer-properties needs zookeeper.connect=HOST:PORT")
	}

	if c.outputRelease == kafka4 { // the script of Kafka 4 cannot work on ZooKeeper
		c.outputRelease = kafka2
	}
	err := c.connectZookeeper(s.text("zookeeper.connect", ""))
	c.zkAuthenticated = s.boolean("zookeeper.set.acl", c.zkAuthenticated)
	return aclZnodes{c}, cmp.Or(s.err, err)
}

func patternText(a mq.ACL) string {
	return fmt.Sprintf("ResourcePattern(resourceType=%s, name=%s, patternType=%s)", a.Resource, a.Name, cmp.Or(a.Pattern, "ANY"))
}

func entryText(a mq.ACL) string {
	return fmt.Sprintf("(principal=%s, host=%s, operation=%s, permissionType=%s)", a.Principal, a.Host, a.Operation, a.Permission)
}

func entriesText(all []mq.ACL) escapedText {
	var lines []string
	for _, a := range all {
		lines = append(lines, "\t"+escape.Name(entryText(a)))
	}
	slices.Sort(lines)
	return escapedText(strings.Join(slices.Compact(lines), "\n"))
}

func addACLs(c *call, store aclStore, targets []aclTarget) error {
	for _, t := range targets {
		if c.outputRelease >= kafka4 {
			before, err := store.DescribeACLs(c.stepContext(), mq.ACLFilter(t.resource))
			if err != nil {
				return err
			}
			for _, a := range before {
				if i := slices.Index(t.acls, a); i >= 0 {
					c.printf("Acl (pattern=%s, entry=%s) already exists.\n", patternText(a), entryText(a))
					t.acls = slices.Delete(t.acls, i, i+1)
				}
			}
		}
		if len(t.acls) == 0 {
			continue
		}
		c.printf("Adding ACLs for resource `%s`: \n %s%s\n\n", patternText(t.resource), entriesText(t.acls), ifReleaseAtLeast(c, kafka4, "", " "))
		if err := store.CreateACLs(c.stepContext(), t.acls...); err != nil {
			return err
		}
	}
	return nil
}

func removeACLs(c *call, store aclStore, targets []aclTarget) error {
	confirm := func(escapedText) (bool, error) { return true, nil }
	if !c.hasFlag("force") { // with --force standard input is left alone: a shell loop may be reading it
		answers, stop := scanLines(c.ctx, c.env.stdin)
		defer stop()
		c.setProgressLine(nil)
		confirm = func(question escapedText) (bool, error) {
			c.printf("Are you sure you want to %s? (y/n)\n", question)
			if !answers.Scan() {
				return false, errors.New("there is no answer; --force removes without asking")
			}
			return strings.EqualFold(strings.TrimSpace(answers.Text()), "y"), nil
		}
	}

	for _, t := range targets {
		question := sprintf("remove ACLs: \n %s%s\n from resource filter `%s`", entriesText(t.acls), ifReleaseAtLeast(c, kafka4, "", " "), patternText(t.resource))
		if len(t.acls) == 0 {
			t.acls, question = []mq.ACL{t.resource}, sprintf("delete all ACLs for resource filter `%s`", patternText(t.resource))
		}

		var filters []mq.ACLFilter
		for _, a := range t.acls {
			filters = append(filters, mq.ACLFilter(a))
		}
		yes, err := confirm(question)
		if yes {
			_, err = store.DeleteACLs(c.stepContext(), filters...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func listACLs(c *call, store aclStore, targets []aclTarget) error {
	if len(targets) == 0 {
		targets = []aclTarget{{}}
	}
	var all []mq.ACL
	for _, t := range targets {
		found, err := store.DescribeACLs(c.stepContext(), mq.ACLFilter(t.resource))
		if err != nil {
			return err
		}
		all = append(all, found...)
	}

	for _, principal := range c.flagValuesOr("principal", "") {
		if principal != "" {
			c.printf("ACLs for principal `%s`\n", principal)
		}
		resources := make(map[string][]mq.ACL)
		for _, a := range all {
			if principal == "" || a.Principal == principal {
				addJSONRow(c, aclRow{a.Resource, a.Name, a.Pattern, a.Principal, a.Host, a.Operation, a.Permission})
				resources[patternText(a)] = append(resources[patternText(a)], a)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(resources)) {
			c.printf("Current ACLs for resource `%s`:"+ifReleaseAtLeast(c, kafka4, "\n%s\n\n", " \n %s \n\n"), name, entriesText(resources[name]))
		}
	}
	return nil
}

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
		f.refuseController(), f.exactlyOneOf("bootstrap-server", "authorizer-properties"), f.exactlyOneOf("add", "list", "remove"),
		f.excludes("list", "producer", "consumer", "allow-principal", "deny-principal", "allow-host", "deny-host"),
		f.excludes("producer", "operation", "deny-principal"), f.excludes("consumer", "operation", "deny-principal"),
		f.needsAnyOf("principal json", "list"), f.needsAnyOf("idempotent", "producer"), f.needsAnyOf("producer consumer", "topic"), f.needsAnyOf("consumer", "group"),
		f.needsAnyOf("add remove", "topic", "group", "cluster", "transactional-id", "delegation-token", "user-principal"),
		f.needsAnyOf("allow-host producer consumer", "allow-principal"), f.needsAnyOf("deny-host", "deny-principal"),
	)
	if !f.hasFlag("producer") {
		err = cmp.Or(err, f.excludes("consumer", "cluster", "transactional-id"))
	}

	if !f.hasFlag("list") { // with --remove --operation alone, Kafka's script removes the other operations too
		err = cmp.Or(err, f.needsAnyOf("add operation", "allow-principal", "deny-principal"))
	}
	return err
}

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
			res := mq.ACL{Resource: r.kind, Name: name, Pattern: mq.ACLPattern(strings.TrimPrefix(pattern, "ANY"))}
			if r.kind == mq.ACLCluster {
				res.Name = "kafka-cluster"
				res.Pattern = mq.ACLLiteral
			}
			targets = append(targets, aclTarget{res, slices.Concat(namedACLs(f, res, "allow", operations), namedACLs(f, res, "deny", operations))})
		}
	}
	return targets, nil
}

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
				a.Principal, a.Host, a.Operation = strings.TrimSpace(principal), host, mq.ACLOperation(operation)
				if !slices.Contains(all, a) {
					all = append(all, a)
				}
			}
		}
	}
	return all
}
