package wire

// LookoutMillis is how often our client asks a single broker for more. A cluster that grows from one node counts on it.
const LookoutMillis = 1000

// LifeTag is the tagged field of ApiVersions in which our client names what it cannot outlive: the cluster or node that
// has made it, or else its process. A broker in the same process recognizes the token.
const LifeTag = 10_100
