package kafkacli

import (
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// entityType is a value of the flag --entity-type of "vivarium configs".
type entityType struct {
	name         string
	flag         string                  // the shorthand: --topic a means --entity-type topics --entity-name a
	resourceType kmsg.ConfigResourceType // unset for the types that have quotas instead of configs
	label        string                  // in descriptions of quotas and znodes; empty if --zookeeper does not support the type
	hasDefault   bool                    // the type takes --entity-default
}

var entityTypes = []entityType{
	{name: "clients", flag: "client", label: "client-id", hasDefault: true},
	{name: "users", flag: "user", label: "user-principal", hasDefault: true},
	{name: "ips", flag: "ip", label: "ip", hasDefault: true},
	{name: "topics", flag: "topic", resourceType: kmsg.ConfigResourceTypeTopic, label: "topic"},
	{name: "brokers", flag: "broker", resourceType: kmsg.ConfigResourceTypeBroker, label: "brokers", hasDefault: true},
	{name: "groups", flag: "group", resourceType: kmsg.ConfigResourceTypeGroupConfig},
	{name: "broker-loggers", flag: "broker-logger", resourceType: kmsg.ConfigResourceTypeBrokerLogger},
	{name: "client-metrics", flag: "client-metrics", resourceType: kmsg.ConfigResourceTypeClientMetrics},
}

func (t entityType) singular() string { return strings.TrimSuffix(t.name, "s") }

func (t entityType) hasQuotas() bool { return t.resourceType == kmsg.ConfigResourceTypeUnknown }

// entity is what the command describes or alters.
type entity struct {
	kind       entityType
	name       string // empty for a wildcard, and for the type's default (--entity-default)
	isWildcard bool   // it stands for each entity of the type, which only --describe accepts
}

func (e entity) isDefault() bool { return !e.isWildcard && e.name == "" }

// parseEntities returns one entity, or a user and a client id in the order of the flags.
func parseEntities(f *flags) (all []entity, _ error) {
	if err := refuseEmptyNames(f); err != nil {
		return nil, err
	}

	// The n-th --entity-name or --entity-default belongs to the n-th --entity-type.
	names := f.flagValues("entity-name", "entity-default")
	for i, typeName := range f.flagValues("entity-type") {
		j := slices.IndexFunc(entityTypes, func(t entityType) bool { return t.name == typeName })
		if j < 0 {
			return nil, usagef("--entity-type %q is not known", typeName)
		}
		if i < len(names) {
			all = append(all, entity{kind: entityTypes[j], name: names[i]})
		} else {
			all = append(all, entity{kind: entityTypes[j], isWildcard: true})
		}
	}

	if len(names) > len(all) {
		return nil, usagef("each --entity-name and --entity-default needs its --entity-type")
	}

	// The shorthands, such as --user and --user-defaults.
	for _, suffix := range []string{"", "-defaults"} {
		for _, t := range entityTypes {
			if err := f.excludes("entity-type", t.flag+suffix); err != nil {
				return nil, err
			}
			if f.hasFlag(t.flag + suffix) {
				all = append(all, entity{kind: t, name: f.flagText(t.flag + suffix)})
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

// refuseEmptyNames returns an error if --alter has an empty name, as from an unset shell variable. That name would
// select the default entity, and so change all users or brokers.
func refuseEmptyNames(f *flags) error {
	for _, g := range f.given {
		namesEntity := g.name == "entity-name" || slices.ContainsFunc(entityTypes, func(t entityType) bool { return t.flag == g.name })
		if namesEntity && g.value == "" && f.hasFlag("alter") {
			return usagef("%s is empty; to change a default, use --entity-default", g.typed)
		}
	}
	return nil
}

func (e entity) check(f *flags) error {
	_, idErr := strconv.ParseUint(e.name, 10, 31)
	_, addrErr := netip.ParseAddr(e.name)
	invalidIP := e.name != "" && e.kind.name == "ips" && addrErr != nil
	switch {
	case e.isWildcard && (f.hasFlag("alter") || e.kind.name == "broker-loggers"):
		return usagef("--entity-type %s needs --entity-name", e.kind.name)
	case e.isDefault() && !e.kind.hasDefault:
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

// configPair matches the first item of a list. Its groups are the key, a value in brackets, and a plain value.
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

// parseChange returns the keys to set and to delete. --add-config overrides --add-config-file.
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
