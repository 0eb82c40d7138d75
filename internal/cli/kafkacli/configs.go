package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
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
		{"entity-default", "", "all of them that have nothing of their own"},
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

// entityType is a value of --entity-type.
type entityType struct {
	name, flag   string
	resourceType kmsg.ConfigResourceType // 0: it has quotas instead
	label        string                  // in descriptions of quotas and znodes
	hasDefault   bool
}

var entityTypes = []entityType{
	{"clients", "client", 0, "client-id", true},
	{"users", "user", 0, "user-principal", true},
	{"ips", "ip", 0, "ip", true},
	{"topics", "topic", kmsg.ConfigResourceTypeTopic, "topic", false},
	{"brokers", "broker", kmsg.ConfigResourceTypeBroker, "brokers", true},
	{"groups", "group", kmsg.ConfigResourceTypeGroupConfig, "", false},
	{"broker-loggers", "broker-logger", kmsg.ConfigResourceTypeBrokerLogger, "", false},
	{"client-metrics", "client-metrics", kmsg.ConfigResourceTypeClientMetrics, "", false},
}

func (t entityType) singular() string { return strings.TrimSuffix(t.name, "s") }

// entity is one named entity of a type, the type's default entity, or (if not named) all entities of the type.
type entity struct {
	kind  entityType
	named bool
	name  string // empty: the default
}

// parseEntities returns one entity, or a user and a client id in the order of the flags.
func parseEntities(f *flags) (all []entity, _ error) {
	names := f.flagValues("entity-name", "entity-default")
	for i, name := range f.flagValues("entity-type") {
		j := slices.IndexFunc(entityTypes, func(t entityType) bool { return t.name == name })
		if j < 0 {
			return nil, usagef("--entity-type %q is not known", name)
		}
		all = append(all, entity{kind: entityTypes[j]})
		if i < len(names) {
			all[i].named = true
			all[i].name = names[i]
		}
	}

	if len(names) > len(all) {
		return nil, usagef("each --entity-name and --entity-default needs its --entity-type")
	}
	for _, suffix := range []string{"", "-defaults"} {
		for _, t := range entityTypes {
			if err := f.excludes("entity-type", t.flag+suffix); err != nil {
				return nil, err
			}
			if f.hasFlag(t.flag + suffix) {
				all = append(all, entity{t, true, f.flagText(t.flag + suffix)})
			}
		}
	}

	var kinds []string
	for _, e := range all {
		if err := e.check(f); err != nil {
			return nil, err
		}
		kinds = append(kinds, e.kind.name)
	}

	slices.Sort(kinds)
	if len(all) != 1 && !slices.Equal(kinds, []string{"clients", "users"}) {
		return nil, usagef("one --entity-type is needed, or users with clients")
	}
	return all, nil
}

func (e entity) check(f *flags) error {
	_, idErr := strconv.ParseUint(e.name, 10, 31)
	_, addrErr := netip.ParseAddr(e.name)
	invalidIP := e.name != "" && e.kind.name == "ips" && addrErr != nil
	switch {
	case !e.named && (f.hasFlag("alter") || e.kind.name == "broker-loggers"):
		return usagef("--entity-type %s needs --entity-name", e.kind.name)
	case e.named && e.name == "" && !e.kind.hasDefault:
		return usagef("%s need a name: they have no --entity-default", e.kind.name)
	case e.name != "" && strings.HasPrefix(e.kind.name, "broker") && idErr != nil:
		return usagef("%q is not the id of a broker", e.name)
	case invalidIP && f.hasFlag("zookeeper"): // without --zookeeper the broker validates it
		return usagef("%q is not an IP address", e.name)
	case e.kind.label == "" && f.hasFlag("zookeeper"):
		return usagef("%s need --bootstrap-server", e.kind.name)
	}
	return nil
}

var configPair = regexp.MustCompile(`(?s)^\s*([$\w.-]+)\s*=\s*(?:\[(.*?)\]\s*|([^\[,][^,]*|))(?:,|$)`)

// parseConfigList reads a=1,b=[x,y]. Its error shows no value, which may be a password.
func parseConfigList(text string, into map[string]string) error {
	for n := 1; text != ""; n++ {
		m := configPair.FindStringSubmatch(text)
		if m == nil {
			return usagef("--add-config: item %d is neither KEY=VALUE nor KEY=[VALUE,VALUE]", n)
		}
		into[m[1]] = strings.TrimSpace(m[2] + m[3])
		text = text[len(m[0]):]
	}
	return nil
}

func parseChange(f *flags) (configChange, error) {
	s, err := f.readSettings("add-config-file", "")
	if err != nil {
		return configChange{}, err
	}
	change := configChange{make(map[string]string), commaList(strings.Join(f.flagValues("delete-config"), ","))}
	for key := range s.values {
		change.set[key] = s.text(key, "")
	}
	return change, parseConfigList(f.flagText("add-config"), change.set)
}

func (change configChange) keys() []string {
	return append(slices.Sorted(maps.Keys(change.set)), change.remove...)
}

// checkRemovals refuses to remove what is not set.
func (change configChange) checkRemovals(values map[string]string) error {
	for _, key := range change.remove {
		if _, set := values[key]; !set {
			return fmt.Errorf("--delete-config: %s is not set", key)
		}
	}
	return nil
}

func configs(c *call) error {
	entities, errEntities := parseEntities(c.flags)
	change, errChange := parseChange(c.flags)
	err := cmp.Or(
		c.exactlyOneOf("describe", "alter"), c.refuseController(), c.exactlyOneOf("bootstrap-server", "zookeeper"), errEntities,
		c.needsAnyOf("alter", "add-config", "add-config-file", "delete-config"), c.needsAnyOf("add-config add-config-file delete-config", "alter"),
		c.atMostOneOf("add-config", "add-config-file"), c.excludes("zookeeper", "all"), c.needsAnyOf("json", "describe"), errChange,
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

	e := entities[0]
	switch {
	case c.hasFlag("describe") && e.kind.resourceType != 0:
		return describeConfigs(c, e)
	case c.hasFlag("describe"):
		return describeUsers(c, userFirst(entities))
	case e.kind.resourceType != 0:
		err = alterConfigs(c, resource{e.kind.resourceType, e.name}, change)
	default:
		err = alterUsers(c, userFirst(entities), change)
	}

	switch {
	case err != nil:
	case e.name == "":
		c.printf("Completed updating default config for %s in the cluster.\n", e.kind.name)
	default:
		c.printf("Completed updating config for %s %s.\n", e.kind.singular(), e.name)
	}
	return err
}

// userFirst returns the entities with the user before the client id, which is their order in znode paths and in output.
func userFirst(entities []entity) []entity {
	return slices.SortedFunc(slices.Values(entities), func(a, b entity) int { return cmp.Compare(b.kind.name, a.kind.name) })
}

func alterConfigs(c *call, res resource, change configChange) error {
	// The scripts before Kafka 4 refuse to remove a key that is not set.
	if len(change.remove) > 0 && c.outputRelease < kafka4 {
		entries, err := describeResource(c, res)
		if err = cmp.Or(err, change.checkRemovals(res.overrides(entries, nil))); err != nil {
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

	err := ignoreUnsupported(request(c, c.toAnyBroker, &kmsg.ListConfigResourcesRequest{Version: 1, ResourceTypes: []int8{int8(kind)}}, func(r *kmsg.ListConfigResourcesResponse) error {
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

func describeConfigs(c *call, e entity) error {
	names, complete, err := resourceNames(c, e.kind.resourceType)
	if err != nil {
		return err
	}

	if e.named {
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
			source = "DYNAMIC_" + source
		}
		synonyms = append(synonyms, source+":"+s.Name+"="+orElse(s.Value, "null"))
	}
	c.printf("  %s=%s sensitive=%t synonyms={%s}\n", e.Name, orElse(e.Value, "null"), e.IsSensitive, strings.Join(synonyms, ", "))
}
