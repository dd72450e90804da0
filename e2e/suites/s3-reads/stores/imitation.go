package stores

import (
	"crypto/rand"
	"net"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

type imitation struct{ *origin.Origin }

// StartImitation starts the origin that behaves as AWS does.
func StartImitation() (*Store, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	address := listener.Addr().String()
	server := origin.New(origin.Config{Region: testbed.Region, Host: address})
	server.AddBucket(Bucket, origin.BucketConfig{PublicPrefix: string(Public)})
	server.AddKey(origin.Key{Credentials: root})
	go server.Serve(listener)
	return &Store{Accounts: imitation{server}, Name: "imitation", Address: address, Stop: func() { server.Close() }}, nil
}

func (i imitation) NewKey(role Role) (Identity, error) {
	key := sigv4.Credentials{ID: "AKIA" + rand.Text()[:16], Secret: rand.Text()}
	i.AddKey(origin.Key{Credentials: key, Rights: roles[role]})
	return Identity{Credentials: key}, nil
}

func (i imitation) NewSession(role Role, lifetime time.Duration) (Identity, error) {
	// AWS's tokens are in Base64, which needs escaping in a URL.
	key := sigv4.Credentials{ID: "ASIA" + rand.Text()[:16], Secret: rand.Text(), Token: rand.Text() + "+/=="}
	expires := time.Now().Add(lifetime).Truncate(time.Second)
	i.AddKey(origin.Key{Credentials: key, Rights: roles[role], Expires: expires})
	return Identity{key, expires}, nil
}

func (i imitation) Revoke(key Identity) error {
	i.RemoveKey(key.ID)
	return nil
}
