package configkeys

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
)

// The types of values.
const (
	boolean  = kmsg.ConfigTypeBoolean
	text     = kmsg.ConfigTypeString
	int16s   = kmsg.ConfigTypeShort
	int32s   = kmsg.ConfigTypeInt
	int64s   = kmsg.ConfigTypeLong
	fraction = kmsg.ConfigTypeDouble
	list     = kmsg.ConfigTypeList
	class    = kmsg.ConfigTypeClass
	password = kmsg.ConfigTypePassword
)

// Use says where a key can be set and how it takes effect.
type Use int

// Each Use has a section in table.go.
const (
	InField      Use = iota // sets a field of mq.Config
	InFile                  // valid in files only, and combined with other keys
	InProperties            // set through mq.Config.Properties
	refused                 // asks for a missing feature, so only its default is valid
	stored                  // validated and shown, without effect
	DynamicOnly             // can be set only while the broker runs
	topicOnly               // a topic config without a broker-wide default
)

// NoEffect is the documentation of a key that is accepted only because tools and other clusters' topics set it.
const NoEffect = "checked and stored; no effect here"

// Key describes a broker config, a topic config, or a topic config together with its broker-wide default.
type Key struct {
	Name     string // the name as a broker config; empty if there is only a topic config
	Type     kmsg.ConfigType
	Default  string   // Apache Kafka's default; empty if it has none
	Use      Use      // set from the section of the table
	Field    string   // the field of brokercfg.Config that holds the value
	Synonyms []string // the keys that apply, in this order, if a file does not have this one
	Doc      string   // the documentation that DescribeConfigs returns

	ours  string // this broker's default, if it differs from Kafka's
	safer bool   // ours applies to files too, because Kafka's default risks acknowledged records

	// Parse checks values in files and in Properties against these fields.
	min, max string   // the bounds of an integer; empty: those of its type
	elements []string // the allowed elements of a list; nil: any
	refusal  string   // the error for every value but the default
	builtIn  string   // the Apache classes that are exempt from refusal, because the broker does what they do

	Dynamic  bool   // the broker config can be changed at run time; implied by Name together with Topic
	Topic    string // the name as a topic config
	Internal bool   // the topic config has no default, and is listed only for topics that set it

	// ParseDynamic and ParseTopic check values against these fields. Kafka has other bounds at run time than in files.
	dynamicMin, topicMin float64
	dynamicMax           float64  // the upper bound of a number; 0: none
	choices              []string // the allowed values, or elements of a list
	release              bool     // the text is a Kafka version
}

// These are views of the table, which callers must not modify. Keys has the keys of server.properties and DynamicKeys
// the broker configs that can be changed at run time, both sorted by Name. TopicKeys is sorted by Topic.
var Keys, DynamicKeys, TopicKeys = views()

var (
	byName        = index(Keys, func(k *Key) string { return k.Name })
	byDynamicName = index(DynamicKeys, func(k *Key) string { return k.Name })
	byTopicName   = index(TopicKeys, func(k *Key) string { return k.Topic })
)

func views() (file, dynamic, topic []*Key) {
	for use, section := range [][]Key{
		InField: fieldKeys, InFile: fileKeys, InProperties: propertyKeys, refused: refusedKeys, stored: storedKeys,
		DynamicOnly: dynamicOnlyKeys, topicOnly: topicOnlyKeys,
	} {
		for i := range section {
			k := &section[i]
			k.Use = Use(use)
			k.Dynamic = k.Dynamic || (k.Name != "" && k.Topic != "")
			if k.Use == stored {
				k.Doc = cmp.Or(k.Doc, NoEffect)
			}
			if k.Use != DynamicOnly && k.Use != topicOnly {
				file = append(file, k)
			}
			if k.Dynamic {
				dynamic = append(dynamic, k)
			}
			if k.Topic != "" {
				topic = append(topic, k)
			}
		}
	}

	slices.SortFunc(file, func(a, b *Key) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(dynamic, func(a, b *Key) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(topic, func(a, b *Key) int { return cmp.Compare(a.Topic, b.Topic) })
	return file, dynamic, topic
}

func index(keys []*Key, name func(*Key) string) map[string]*Key {
	all := make(map[string]*Key, len(keys))
	for _, k := range keys {
		all[name(k)] = k
	}
	return all
}

// Find returns the key of server.properties with that name, or nil.
func Find(name string) *Key { return byName[name] }

// FindDynamic returns the dynamic broker config with that name, or nil.
func FindDynamic(name string) *Key { return byDynamicName[name] }

// FindTopic returns the topic config with that name, or nil.
func FindTopic(name string) *Key { return byTopicName[name] }

// FileDefault returns Kafka's default for a key with a field, if that applies where a broker's file omits the key.
func (k *Key) FileDefault() (value string, ok bool) {
	return k.Default, k.Use == InField && !k.safer && k.Default != ""
}

// OwnDefault returns the value that applies if a program does not set the key. For a key with a field in mq.Config, it
// is the value that the field's zero value stands for.
func (k *Key) OwnDefault() string { return cmp.Or(k.ours, k.Default) }

// Spellings returns the key's name, and those of its Synonyms that are no settings of their own.
func (k *Key) Spellings() []string {
	names := []string{k.Name}
	for _, name := range k.Synonyms {
		if Find(name).Use == InFile {
			names = append(names, name)
		}
	}
	return names
}

// principal returns the key that k is another spelling of, or else k.
func (k *Key) principal() *Key {
	for _, other := range Keys {
		if k.Use == InFile && slices.Contains(other.Synonyms, k.Name) {
			return other
		}
	}
	return k
}

// Secret reports whether the key's value must not be shown.
func (k *Key) Secret() bool { return k.Type == password }

// Parse validates a value from a file or from Properties and returns it in canonical form.
func (k *Key) Parse(value string) (string, error) {
	value = strings.TrimSpace(value)
	switch k.Type {
	case int16s, int32s, int64s:
		least, most := k.bounds()
		n, err := strconv.ParseInt(value, 10, 64)
		switch {
		case errors.Is(err, strconv.ErrSyntax):
			return "", fmt.Errorf("%.60q is not a whole number", value)
		case err != nil || n < least || n > most:
			return "", fmt.Errorf("%.60s is not between %d and %d", value, least, most)
		}
		value = strconv.FormatInt(n, 10)
	case fraction:
		if x, err := strconv.ParseFloat(value, 64); err != nil || math.IsNaN(x) {
			return "", fmt.Errorf("%.60q is not a number such as 0.5", value)
		}
	case list:
		for element := range strings.SplitSeq(strings.ToLower(value), ",") {
			if k.elements != nil && !slices.Contains(k.elements, strings.TrimSpace(element)) {
				return "", fmt.Errorf("%.60q is none of %s", element, strings.TrimSuffix(strings.Join(k.elements, ", "), ", "))
			}
		}
	case boolean:
		if value = strings.ToLower(value); value != "true" && value != "false" {
			return "", fmt.Errorf("%.60q is neither true nor false", value)
		}
	}

	if k.refusal != "" && value != k.Default && !slices.Contains(strings.Fields(k.builtIn), apacheClass(value)) {
		return "", errors.New(k.refusal)
	}
	return value, nil
}

// ParseDynamic validates a value for a dynamic broker config and returns it without surrounding white space.
func (k *Key) ParseDynamic(value string) (string, error) {
	value, err := k.parseAtRunTime(k.Name, value, k.dynamicMin)
	if k.Name == "log.retention.ms" && value == "0" {
		return "", fmt.Errorf("configuration %s is 0, want -1 for no bound, or 1 or more: every topic would lose its records", k.Name)
	}
	return value, err
}

// ParseTopic is like ParseDynamic for a topic config.
func (k *Key) ParseTopic(value string) (string, error) {
	return k.parseAtRunTime(k.Topic, value, k.topicMin)
}

// parseAtRunTime validates a value as AlterConfigs does. name is for the error, and least is a number's lower bound.
func (k *Key) parseAtRunTime(name, value string, least float64) (string, error) {
	value = strings.TrimSpace(value)
	wrong := func(want string) (string, error) {
		return "", fmt.Errorf("configuration %s is %.40q, want %s", name, value, want)
	}

	switch k.Type {
	case int32s, int64s:
		if want := k.checkInteger(value, least); want != "" {
			return wrong(want)
		}
	case fraction:
		most := cmp.Or(k.dynamicMax, math.MaxFloat64)
		if x, err := strconv.ParseFloat(value, 64); err != nil || !(x >= least && x <= most) {
			return wrong(fmt.Sprintf("a number from %v to %v", least, most))
		}
	case boolean:
		if value = strings.ToLower(value); value != "true" && value != "false" {
			return wrong("true or false")
		}
		if k.refusal != "" && value != k.Default {
			return wrong(k.Default + ": " + k.refusal)
		}
	case list:
		if want := k.checkList(value); want != "" {
			return wrong(want)
		}
	default:
		if k.choices != nil && !slices.Contains(k.choices, value) {
			return wrong(strings.Join(k.choices, " or "))
		}
		if k.release && !kafkaVersion.Get().MatchString(value) {
			return wrong("a release such as " + k.Default)
		}
	}
	return value, nil
}

// checkInteger returns "" for an integer that may be set at run time, and otherwise describes the valid values.
func (k *Key) checkInteger(value string, least float64) (want string) {
	bits := 64
	if k.Type == int32s {
		bits = 32
	}
	n, err := strconv.ParseInt(value, 10, bits)
	switch {
	case k.choices != nil:
		if err != nil || !slices.Contains(k.choices, strconv.FormatInt(n, 10)) {
			return strings.Join(k.choices, " or ")
		}
	case k.dynamicMax != 0:
		if err != nil || float64(n) < least || float64(n) > k.dynamicMax {
			return fmt.Sprintf("a whole number from %.0f to %.0f", least, k.dynamicMax)
		}
	case err != nil || float64(n) < least:
		return fmt.Sprintf("a whole number of %.0f or more", least)
	}
	return ""
}

// checkList is like checkInteger for a list.
func (k *Key) checkList(value string) (want string) {
	listsReplicas := k.choices == nil // the only lists without choices are those of throttled replicas
	if value == "" || (listsReplicas && value == "*") {
		return ""
	}
	for element := range strings.SplitSeq(value, ",") {
		element = strings.TrimSpace(element)
		if listsReplicas && !throttledReplica.Get().MatchString(element) {
			return "*, or a list of PARTITION:BROKER"
		}
		if !listsReplicas && !slices.Contains(k.choices, element) {
			return "a list of " + strings.Join(k.choices, " and ")
		}
	}
	return ""
}

var (
	throttledReplica = lazy.Regexp{Expr: `^([0-9]+:[0-9]+)?$`}
	kafkaVersion     = lazy.Regexp{Expr: `^[0-9]+(\.[0-9]+){1,3}(-IV[0-9]+)?$`}
)

// bounds returns the inclusive range of an integer key.
func (k *Key) bounds() (least, most int64) {
	switch k.Type {
	case int16s:
		most = math.MaxInt16
	case int32s:
		most = math.MaxInt32
	default:
		most = math.MaxInt64
	}
	if k.max != "" {
		most = number(k.max)
	}
	if k.min == "" {
		return -most - 1, most
	}
	return number(k.min), most
}

// number converts a validated integer. It returns 0 for an empty string.
func number(value string) int64 {
	n, _ := strconv.ParseInt(value, 10, 64)
	return n
}

// split returns the trimmed, non-empty elements of a list.
func split(value, separator string) (all []string) {
	for v := range strings.SplitSeq(value, separator) {
		if v = strings.TrimSpace(v); v != "" {
			all = append(all, v)
		}
	}
	return all
}
