package tools

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

var aclsTool = &Tool{
	Name: "acls", Script: "kafka-acls", about: "adds, lists and removes ACLs", run: acls,
	flags: []flag{
		bootstrapFlag, configFileFlag, controllerFlag, zookeeperTLSFlag,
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
	failed: func(c *call, err error) int {
		c.printf("Error while executing ACL command: %s\n", exception(err))
		return 1
	},
}

// aclStore is the brokers, or the znodes.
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
	case c.has("list"):
		return listACLs(c, store, targets)
	case c.has("add"):
		err = addACLs(c, store, targets)
	default:
		err = removeACLs(c, store, targets)
	}
	if err != nil {
		return err
	}
	if c.letSpread(); c.release == kafka2 {
		return listACLs(c, store, targets)
	}
	return nil
}

func openACLs(c *call) (aclStore, error) {
	if !c.has("authorizer-properties") {
		err := c.connect(adminClientID)
		return c.client, err
	}
	if class := className(c.text("authorizer")); class != "" && class != "AclAuthorizer" && class != "SimpleAclAuthorizer" {
		return nil, usagef("--authorizer %s %s", c.text("authorizer"), noJava)
	}
	s, _ := c.readSettings("", "authorizer-properties") // fails only with a file
	if !s.has("zookeeper.connect") {
		return nil, usagef("--authorizer-properties needs zookeeper.connect=HOST:PORT")
	}
	if c.release == kafka4 {
		c.release = kafka2
	}
	err := c.connectZookeeper(s.text("zookeeper.connect", ""))
	c.identified = s.boolean("zookeeper.set.acl", c.identified)
	return aclZnodes{c}, cmp.Or(s.err, err)
}

func patternText(a mq.ACL) string {
	return fmt.Sprintf("ResourcePattern(resourceType=%s, name=%s, patternType=%s)", a.Resource, a.Name, cmp.Or(a.Pattern, "ANY"))
}

func entryText(a mq.ACL) string {
	return fmt.Sprintf("(principal=%s, host=%s, operation=%s, permissionType=%s)", a.Principal, a.Host, a.Operation, a.Permission)
}

func entriesText(all []mq.ACL) string {
	var lines []string
	for _, a := range all {
		lines = append(lines, "\t"+entryText(a))
	}
	slices.Sort(lines)
	return strings.Join(slices.Compact(lines), "\n")
}

func addACLs(c *call, store aclStore, targets []aclTarget) error {
	for _, t := range targets {
		if c.release >= kafka4 {
			before, err := store.DescribeACLs(c.step(), mq.ACLFilter(t.resource))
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
		c.printf("Adding ACLs for resource `%s`: \n %s%s\n\n", patternText(t.resource), entriesText(t.acls), since(c, kafka4, "", " "))
		if err := store.CreateACLs(c.step(), t.acls...); err != nil {
			return err
		}
	}
	return nil
}

func removeACLs(c *call, store aclStore, targets []aclTarget) error {
	confirm := func(string) (bool, error) { return true, nil }
	if !c.has("force") { // else standard input is left alone: a loop of the shell may be reading it
		answers, stop := scanLines(c.ctx, c.env.Stdin)
		defer stop()
		c.progress(nil)
		confirm = func(question string) (bool, error) {
			if c.printf("Are you sure you want to %s? (y/n)\n", question); !answers.Scan() {
				return false, errors.New("there is no answer; --force removes without asking")
			}
			return strings.EqualFold(strings.TrimSpace(answers.Text()), "y"), nil
		}
	}
	for _, t := range targets {
		question := fmt.Sprintf("remove ACLs: \n %s%s\n from resource filter `%s`", entriesText(t.acls), since(c, kafka4, "", " "), patternText(t.resource))
		if len(t.acls) == 0 {
			t.acls, question = []mq.ACL{t.resource}, fmt.Sprintf("delete all ACLs for resource filter `%s`", patternText(t.resource))
		}
		var filters []mq.ACLFilter
		for _, a := range t.acls {
			filters = append(filters, mq.ACLFilter(a))
		}
		yes, err := confirm(question)
		if yes {
			_, err = store.DeleteACLs(c.step(), filters...)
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
		found, err := store.DescribeACLs(c.step(), mq.ACLFilter(t.resource))
		if err != nil {
			return err
		}
		all = append(all, found...)
	}
	for _, principal := range c.allOr("principal", "") {
		if principal != "" {
			c.printf("ACLs for principal `%s`\n", principal)
		}
		resources := make(map[string][]mq.ACL)
		for _, a := range all {
			if principal == "" || a.Principal == principal {
				resources[patternText(a)] = append(resources[patternText(a)], a)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(resources)) {
			c.printf("Current ACLs for resource `%s`:"+since(c, kafka4, "\n%s\n\n", " \n %s \n\n"), name, entriesText(resources[name]))
		}
	}
	return nil
}
