package kafkacli

import (
	"cmp"
	"crypto/sha256"
	"crypto/sha512"
	"fmt"
	"hash"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// This file has the part of "vivarium configs" that describes and alters quotas and SCRAM passwords through the
// brokers. A list of entities names one user, client id or IP address, or a user together with a client id.
//
// An entity without a name is the default of its type (--entity-default), or else a wildcard for all of its type.
// In a pair the user comes first. So if the last entity is a user, the list has no client id.

var (
	scramHashes = map[string]func() hash.Hash{"SCRAM-SHA-256": sha256.New, "SCRAM-SHA-512": sha512.New}
	clientRates = []string{"producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate"}
	scramSyntax = regexp.MustCompile(`(?s)^(?:iterations=(-1|\d+),)?password=(.+)$`)
)

// The iterations of SCRAM that Kafka allows.
const iterationsMin, iterationsMax = 4096, 16384

func isSCRAM(key string) bool { return scramHashes[key] != nil }

// parsePassword reads the value of a SCRAM mechanism's key. Its errors never quote the password.
func parsePassword(key, value string) (password string, iterations int, _ error) {
	m := scramSyntax.FindStringSubmatch(value)
	if m == nil {
		return "", 0, usagef("%s takes [password=SECRET] or [iterations=N,password=SECRET]", key)
	}
	if m[1] == "" || m[1] == "-1" { // the iterations are left to the default
		return m[2], iterationsMin, nil
	}
	if iterations, _ = strconv.Atoi(m[1]); iterations < iterationsMin || iterations > iterationsMax {
		return "", 0, usagef("%s: iterations=%s is not from %d to %d", key, m[1], iterationsMin, iterationsMax)
	}
	return m[2], iterations, nil
}

// checkUserChange validates a whole change of users, clients or ips before any part of it is applied.
func checkUserChange(entities []entity, change configChange) error {
	e := entities[len(entities)-1]
	valid := clientRates
	if e.kind.name == "ips" {
		valid = []string{"connection_creation_rate"}
	} else if e.kind.name == "users" && e.name != "" { // only a particular user has passwords
		valid = slices.Concat(valid, slices.Sorted(maps.Keys(scramHashes)))
	}

	for _, key := range change.keys() {
		if !slices.Contains(valid, key) {
			return usagef("%s has no %s, only %s", entitiesText(entities, "the "), key, strings.Join(valid, ", "))
		}
		value, set := change.set[key]
		if !set {
			continue
		}
		if slices.Contains(change.remove, key) {
			return usagef("%s is to be both set and removed", key)
		}
		if err := checkUserValue(key, value); err != nil {
			return err
		}
	}
	return nil
}

// checkUserValue validates a password or a quota.
func checkUserValue(key, value string) error {
	if isSCRAM(key) {
		_, _, err := parsePassword(key, value)
		return err
	}
	if rate, err := strconv.ParseFloat(value, 64); err != nil || !isValidRate(rate) {
		return usagef("%s=%q is not a number from 0 up", key, value)
	}
	return nil
}

// entitiesText returns a text such as "user-principal 'alice', the default client-id".
func entitiesText(entities []entity, article string) string {
	var parts []string
	for _, e := range entities {
		if e.name == "" {
			parts = append(parts, article+"default "+e.kind.label)
		} else {
			parts = append(parts, e.kind.label+" '"+e.name+"'")
		}
	}
	return strings.Join(parts, ", ")
}

// nameField returns the field of q that holds the name of an entity of this type.
func (t entityType) nameField(q *mq.QuotaEntity) *string {
	return map[string]*string{"users": &q.User, "clients": &q.ClientID, "ips": &q.IP}[t.name]
}

func quotaEntity(entities []entity) (q mq.QuotaEntity) {
	for _, e := range entities {
		*e.kind.nameField(&q) = cmp.Or(e.name, mq.QuotaDefault)
	}
	return q
}

// eachQuota calls f for each entity that matches filter and has quotas.
func eachQuota(c *call, filter []entity, f func(found []entity, limits map[string]string)) error {
	all, err := c.client.Quotas(c.stepContext())
	for _, q := range all {
		found, matches := matchQuotaEntity(filter, q.Entity)
		if !matches {
			continue
		}
		limits := make(map[string]string)
		for key, limit := range q.Limits {
			limits[key] = javaFloat(limit, 64)
		}
		f(found, limits)
	}
	return err
}

// matchQuotaEntity fills the names that filter leaves open with those of q, and reports whether the result is q.
func matchQuotaEntity(filter []entity, q mq.QuotaEntity) (filled []entity, matches bool) {
	filled = slices.Clone(filter)
	for i, e := range filter {
		name := *e.kind.nameField(&q)
		if e.isWildcard && name != mq.QuotaDefault { // a default keeps the empty name
			filled[i].name = name
		}
	}
	return filled, quotaEntity(filled) == q
}

func describeUsers(c *call, entities []entity) error {
	err := eachQuota(c, entities, func(found []entity, limits map[string]string) {
		emitConfigs(c, found, limits)
		c.printf("Quota configs for %s are %s\n", entitiesText(found, "the "), joinPairs(limits, ", "))
	})
	if err != nil {
		return err
	}

	e := entities[len(entities)-1]
	if e.kind.name != "users" || e.isDefault() {
		return nil
	}
	return describeCredentials(c, e)
}

// describeCredentials prints the SCRAM mechanisms of one user or of all users.
func describeCredentials(c *call, e entity) error {
	req := new(kmsg.DescribeUserSCRAMCredentialsRequest)
	if !e.isWildcard { // in the list of all users, Kafka 2.7 returns the escaped names of the znodes
		req.Users = []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: e.name}}
	}

	mechanisms := make(map[string][]string)
	err := request(c, c.toController, req, func(r *kmsg.DescribeUserSCRAMCredentialsResponse) error {
		for _, u := range r.Results {
			for _, info := range u.CredentialInfos {
				name := cmp.Or(map[int8]string{1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}[info.Mechanism], "UNKNOWN")
				mechanisms[u.User] = append(mechanisms[u.User], fmt.Sprintf("%s=iterations=%d", name, info.Iterations))
			}
			slices.Sort(mechanisms[u.User])
		}
		return responseError("users", r.ErrorCode, r.ErrorMessage)
	})

	for _, name := range slices.Sorted(maps.Keys(mechanisms)) {
		for _, text := range mechanisms[name] {
			key, value, _ := strings.Cut(text, "=")
			addJSONRow(c, configRow{map[string]string{"users": name}, key, &value})
		}
		c.printf("SCRAM credential configs for user-principal '%s' are %s\n", name, strings.Join(mechanisms[name], ", "))
	}
	return err
}

func alterUsers(c *call, entities []entity, change configChange) error {
	if err := checkUserChange(entities, change); err != nil {
		return err
	}
	if !slices.ContainsFunc(change.keys(), isSCRAM) {
		return alterQuotas(c, entities, change)
	}
	if quotaKeys := slices.DeleteFunc(change.keys(), isSCRAM); len(quotaKeys) > 0 {
		return usagef("quotas and passwords need a command each, since brokers cannot change both at once")
	}

	for _, key := range change.keys() {
		var err error
		user := mq.SCRAMUser{Name: entities[0].name, Mechanism: key}
		if value, set := change.set[key]; set {
			password, iterations, _ := parsePassword(key, value) // checkUserChange has validated it
			user.Iterations = iterations
			err = c.client.SetSCRAMPassword(c.stepContext(), user, password)
		} else {
			err = c.client.DeleteSCRAMPassword(c.stepContext(), user)
		}
		if err != nil {
			return err
		}
	}
	c.awaitPropagation()
	return nil
}

func alterQuotas(c *call, entities []entity, change configChange) error {
	var before map[string]string
	err := eachQuota(c, entities, func(_ []entity, limits map[string]string) { before = limits })
	if err = cmp.Or(err, change.checkRemovals(before)); err != nil {
		return err
	}
	var all []mq.ConfigChange
	for _, key := range change.keys() {
		all = append(all, mq.ConfigChange{Name: key, Value: change.set[key], Delete: slices.Contains(change.remove, key)})
	}
	if err := c.client.AlterQuotas(c.stepContext(), quotaEntity(entities), all...); err != nil {
		return err
	}
	c.awaitPropagation()
	return nil
}

func isValidRate(rate float64) bool { return rate >= 0 && !math.IsInf(rate, 0) } // NaN fails the comparison
