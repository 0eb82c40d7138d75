package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file implements "vivarium configs". The flags name an entity, which is of one of two kinds:
//
//   - Topics, brokers, groups and the like are resources of the requests DescribeConfigs and IncrementalAlterConfigs.
//   - Users, client ids and IP addresses have quotas and passwords instead; see configs_users.go.
//
// With --zookeeper, configs_zookeeper.go handles both kinds.

var configsTool = &tool{
	name: "configs", script: "kafka-configs", about: "prints and changes configurations, quotas and SCRAM passwords", run: configs,
	flags: []flag{
		bootstrapFlag, secretFlag, zookeeperFlag, configFileFlag, controllerFlag, zookeeperTLSFlag, jsonFlag,
		{"describe", "", "print what is set"},
		{"all", "", "print defaults too"},
		{"alter", "", "change it"},
		{"add-config", "A=1,B=[x,y]", "what to set"},
		{"add-config-file", "FILE", "what to set, as properties"},
		{"delete-config", "A,B…", "what to remove"},
		{"entity-type", "TYPE…", "topics, brokers, groups, users, clients, ips, broker-loggers or client-metrics; users and clients go together"},
		{"entity-name", "NAME…", "which of them"},
		{"entity-default", "", "the default for all entities without a configuration of their own"},
		{"topic", "NAME", "this topic"},
		{"broker", "ID", "this broker"},
		{"group", "NAME", "this group"},
		{"user", "NAME", "this user"},
		{"client", "ID", "this client id"},
		{"ip", "ADDRESS", "this address"},
		{"broker-logger", "ID", "the loggers of this broker of Apache Kafka"},
		{"client-metrics", "NAME", "this subscription to metrics, on Apache Kafka"},
		{"broker-defaults", "", "all brokers"},
		{"user-defaults", "", "all users"},
		{"client-defaults", "", "all client ids"},
		{"ip-defaults", "", "all addresses"},
		{"force", "", noEffect},
	},
}

func configs(c *call) error {
	entities, errEntities := parseEntities(c.flags)
	change, errChange := parseChange(c.flags)
	err := cmp.Or(
		c.exactlyOneOf("describe", "alter"),
		c.refuseController(),
		c.exactlyOneOf("bootstrap-server", "zookeeper"),
		errEntities,
		c.ifGiven("alter").requireAnyOf("add-config", "add-config-file", "delete-config"),
		c.ifGiven("add-config", "add-config-file", "delete-config").require("alter"),
		c.atMostOneOf("add-config", "add-config-file"),
		c.excludes("zookeeper", "all"),
		c.ifGiven("json").require("describe"),
		errChange,
	)
	if err != nil {
		return err
	}
	if c.hasFlag("zookeeper") {
		return configsInZookeeper(c, entities, change)
	}
	if err := c.connect(adminClientID); err != nil {
		return err
	}

	e := entities[0] // there are two only for a user together with a client id
	switch {
	case c.hasFlag("describe") && e.kind.hasQuotas():
		return describeUsers(c, userFirst(entities))
	case c.hasFlag("describe"):
		return describeConfigs(c, e)
	case e.kind.hasQuotas():
		err = alterUsers(c, userFirst(entities), change)
	default:
		err = alterConfigs(c, resource{e.kind.resourceType, e.name}, change)
	}
	if err != nil {
		return err
	}

	if e.isDefault() {
		c.printf("Completed updating default config for %s in the cluster.\n", e.kind.name)
	} else {
		c.printf("Completed updating config for %s %s.\n", e.kind.singular(), e.name)
	}
	return nil
}

// userFirst returns the entities with the user before the client id, which is their order in znode paths and in output.
func userFirst(entities []entity) []entity {
	// The descending order of the kinds' names puts "users" before "clients".
	return slices.SortedFunc(slices.Values(entities), func(a, b entity) int { return cmp.Compare(b.kind.name, a.kind.name) })
}

func alterConfigs(c *call, res resource, change configChange) error {
	// The scripts before Kafka 4 refuse to remove a key that is not set.
	if len(change.remove) > 0 && c.outputRelease < kafka4 {
		entries, err := describeResource(c, res)
		if err != nil {
			return err
		}
		if err := change.checkRemovals(res.overrides(entries, nil)); err != nil {
			return err
		}
	}
	return alterResource(c, res, change)
}

// resourceNames returns the names of the resources of a type, and whether the list is known to be complete.
func resourceNames(c *call, kind kmsg.ConfigResourceType) (names []string, complete bool, _ error) {
	switch kind {
	case kmsg.ConfigResourceTypeTopic:
		all, err := allTopics(c)
		for _, t := range all {
			names = append(names, t.Name)
		}
		return names, true, err
	case kmsg.ConfigResourceTypeBroker, kmsg.ConfigResourceTypeBrokerLogger:
		err := c.loadCluster(c.stepContext())
		for _, b := range c.cluster.Brokers {
			names = append(names, fmt.Sprint(b.ID))
		}
		return append(names, ""), true, err // the empty name is the default of all brokers
	}
	return listConfigResources(c, kind)
}

// listConfigResources is resourceNames for groups and client metrics, which older brokers cannot list completely.
func listConfigResources(c *call, kind kmsg.ConfigResourceType) (names []string, complete bool, _ error) {
	req := &kmsg.ListConfigResourcesRequest{Version: 1, ResourceTypes: []int8{int8(kind)}}
	err := ignoreUnsupported(request(c, c.toAnyBroker, req, func(r *kmsg.ListConfigResourcesResponse) error {
		// Version 0 of the request lists only client metrics.
		complete = r.ErrorCode == 0 && (r.Version > 0 || kind == kmsg.ConfigResourceTypeClientMetrics)
		if complete {
			for _, res := range r.ConfigResources {
				names = append(names, res.Name)
			}
		}
		return responseError("resources", r.ErrorCode, nil)
	}))

	if kind == kmsg.ConfigResourceTypeGroupConfig {
		all, errGroups := c.client.ListGroups(c.stepContext())
		for _, g := range all {
			names = append(names, g.Group)
		}
		err = errors.Join(err, errGroups)
	}
	slices.Sort(names)
	return slices.Compact(names), complete, err
}

// describeConfigs prints the configuration of an entity or, if the flags name none, of every entity of its kind.
func describeConfigs(c *call, e entity) error {
	names, complete, err := resourceNames(c, e.kind.resourceType)
	if err != nil {
		return err
	}

	if !e.isWildcard {
		missing := complete && !slices.Contains(names, e.name)
		if missing && !c.hasFlag("all") && c.outputRelease >= kafka4 {
			c.printf("The %s '%s' doesn't exist and doesn't have dynamic config.\n", e.kind.singular(), e.name)
			return nil
		}
		names = []string{e.name}
	}

	for i, name := range names {
		c.setActivity("describing %s %d of %d", e.kind.singular(), i+1, len(names))
		switch {
		case name == "":
			c.printf("Default configs for %s in the cluster are:\n", e.kind.name)
		case c.hasFlag("all"):
			c.printf("All configs for %s %s are:\n", e.kind.singular(), name)
		default:
			c.printf("Dynamic configs for %s %s are:\n", e.kind.singular(), name)
		}

		res := resource{e.kind.resourceType, name}
		entries, err := describeResource(c, res)
		if err != nil {
			return err
		}
		for _, entry := range entries {
			if c.hasFlag("all") || res.isOverride(entry) {
				addJSONRow(c, configRow{map[string]string{e.kind.name: name}, entry.Name, entry.Value})
				printConfigEntry(c, entry)
			}
		}
	}
	return nil
}

// emitConfigs adds the values of an entity, or of a user's client id, to the output of --json.
func emitConfigs(c *call, entities []entity, values map[string]string) {
	names := make(map[string]string)
	for _, e := range entities {
		names[e.kind.name] = e.name
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		addJSONRow(c, configRow{names, key, new(values[key])})
	}
}

func printConfigEntry(c *call, e configEntry) {
	var synonyms []string
	for _, s := range e.ConfigSynonyms {
		source := s.Source.String()
		if s.Source == kmsg.ConfigSourceGroupConfig || s.Source == kmsg.ConfigSourceClientMetricsConfig {
			source = "DYNAMIC_" + source // kmsg's names for these two lack the prefix that Kafka prints
		}
		synonyms = append(synonyms, source+":"+s.Name+"="+orElse(s.Value, "null"))
	}
	c.printf("  %s=%s sensitive=%t synonyms={%s}\n", e.Name, orElse(e.Value, "null"), e.IsSensitive, strings.Join(synonyms, ", "))
}
