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

// This file implements "vivarium acls", which adds, removes or lists ACLs through the brokers or directly in ZooKeeper.
// acls_flags.go expands the flags into targets: resources with their ACLs.
//
// The output imitates kafka-acls.sh of the Kafka release c.outputRelease, down to the blanks that the script prints at
// the ends of lines before Kafka 4. ifReleaseAtLeast picks the newer or the older text.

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
	s, _ := c.readSettings("", "authorizer-properties") // no file is named, so this cannot fail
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
		if c.outputRelease >= kafka4 { // its script reports and skips the ACLs that exist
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
			t.acls = []mq.ACL{t.resource} // as a filter, its empty fields match every ACL of the resource
			question = sprintf("delete all ACLs for resource filter `%s`", patternText(t.resource))
		}

		var filters []mq.ACLFilter
		for _, a := range t.acls {
			filters = append(filters, mq.ACLFilter(a))
		}
		yes, err := confirm(question)
		if err != nil {
			return err
		}
		if !yes {
			continue
		}
		if _, err := store.DeleteACLs(c.stepContext(), filters...); err != nil {
			return err
		}
	}
	return nil
}

func listACLs(c *call, store aclStore, targets []aclTarget) error {
	if len(targets) == 0 {
		targets = []aclTarget{{}} // the empty filter matches all ACLs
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
