package recipes

import "encoding/json"

// Instance is one server of a service. Its JSON is that of Curator's ServiceInstance, which Spring Cloud uses too, so
// Go and Java programs on the same path see each other's instances.
//
// A Java program expects one type of payload, and cannot list a service in which any instance has another type. Java
// reads Metadata as a Map. For Spring Cloud, register the result of ForSpringCloud. For programs that expect yet
// another type, leave Metadata empty or set a Payload of that type. Curator 2 does not accept an instance with a Load.
type Instance struct {
	Service    string            `json:"name"`
	ID         string            `json:"id"` // unique in the service
	Address    string            `json:"address"`
	Port       int               `json:"-"`                   // 0: none
	SSLPort    int               `json:"sslPort,omitempty"`   // 0: none
	Load       float64           `json:"load,omitempty"`      // reported by the instance, in any unit that all instances share
	Metadata   map[string]string `json:"-"`                   // the payload as a map; for other shapes, only its strings, numbers and booleans
	Payload    json.RawMessage   `json:"payload,omitempty"`   // a payload that Metadata cannot express; if set, it replaces Metadata
	Disabled   bool              `json:"-"`                   // the instance asks not to be used, so Pick skips it
	Registered int64             `json:"registrationTimeUTC"` // ms since 1970, by the instance's clock; set by Register
}

// instanceJSON is the data of an instance's znode. Its pointers let MarshalJSON decide which fields to omit.
type instanceJSON struct {
	plainInstance
	Port    *int     `json:"port,omitempty"`
	URI     *uriSpec `json:"uriSpec,omitempty"`
	Enabled *bool    `json:"enabled,omitempty"`
}

type plainInstance Instance // without the methods

// uriSpec tells Java programs how to build an instance's URI. Spring Cloud fails on an instance without a uriSpec.
type uriSpec struct {
	Parts []uriPart `json:"parts"`
}

type uriPart struct {
	Value    string `json:"value"`
	Variable bool   `json:"variable"`
}

// ForSpringCloud returns the instance with its Metadata in a Payload in the form that Spring Cloud programs register.
func (in Instance) ForSpringCloud() Instance {
	payload := struct {
		Class    string            `json:"@class"`
		ID       string            `json:"id"`
		Name     string            `json:"name"`
		Metadata map[string]string `json:"metadata"`
	}{springInstance, in.ID, in.Service, in.Metadata}
	if payload.Metadata == nil {
		payload.Metadata = map[string]string{}
	}
	in.Payload, _ = json.Marshal(payload) // strings cannot fail
	return in
}

// MarshalJSON writes a ServiceInstance.
func (in Instance) MarshalJSON() ([]byte, error) {
	out := instanceJSON{plainInstance: plainInstance(in)}
	port := "port"
	if in.SSLPort != 0 {
		port = "ssl-port"
	}

	out.URI = &uriSpec{[]uriPart{{"scheme", true}, {"://", false}, {"address", true}, {":", false}, {port, true}}}
	if in.Port != 0 || in.SSLPort == 0 { // Spring Cloud fails where there is neither
		out.Port = &in.Port
	}
	if in.Disabled {
		out.Enabled = new(false)
	}

	if in.Payload == nil && len(in.Metadata) > 0 {
		var err error
		if out.Payload, err = json.Marshal(in.Metadata); err != nil {
			return nil, err
		}
	}
	return json.Marshal(out)
}

// UnmarshalJSON reads a ServiceInstance, whatever its payload.
func (in *Instance) UnmarshalJSON(data []byte) error {
	var read struct {
		plainInstance
		Port    int   `json:"port"`
		Enabled *bool `json:"enabled"`
	}

	if err := json.Unmarshal(data, &read); err != nil {
		return err
	}
	*in = Instance(read.plainInstance)
	in.Port = read.Port
	in.Disabled = read.Enabled != nil && !*read.Enabled
	metadata, lossless := metadataOf(in.Payload)
	in.Metadata = metadata
	if lossless {
		in.Payload = nil
	}
	return nil
}

// springInstance is the Java class of Spring Cloud's payloads, which keep their metadata in a nested object.
const springInstance = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance"

// metadataOf converts a payload to Metadata. The member "@class" names the payload's Java type, and is no metadata.
func metadataOf(payload json.RawMessage) (metadata map[string]string, lossless bool) {
	if len(payload) == 0 || string(payload) == "null" {
		return nil, true
	}
	var members map[string]json.RawMessage
	if json.Unmarshal(payload, &members) != nil {
		return nil, false // it is a string, a number or a list
	}

	if string(members["@class"]) == `"`+springInstance+`"` {
		metadata, _ = metadataOf(members["metadata"])
		return metadata, false
	}
	metadata = make(map[string]string, len(members))
	lossless = true
	for name, value := range members {
		var text string
		isText := json.Unmarshal(value, &text) == nil && value[0] == '"' // null unmarshals into a string too
		notScalar := value[0] == '{' || value[0] == '[' || string(value) == "null"
		switch {
		case name == "@class" || notScalar:
			lossless = false
		case isText:
			metadata[name] = text
		default: // a number or a boolean loses its type
			metadata[name] = string(value)
			lossless = false
		}
	}
	return metadata, lossless
}
