package stores

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/testbed"
	"sidecar.io/e2e/testkit/harness"
)

const (
	adminAPI          = "/minio/admin/v3/"
	minioStartTimeout = 2 * time.Minute
)

type minio struct {
	store  *Store
	issuer *tokenIssuer
}

// StartMinIO starts the binary with a bucket that has object lock, and with an STS.
func StartMinIO(binary string) (*Store, error) {
	directory, err := os.MkdirTemp("", "s3-reads-minio-")
	if err != nil {
		return nil, err
	}
	issuer, err := startTokenIssuer()
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(directory))
	}
	s := &Store{Name: "minio", Address: testbed.FreeAddress(), AcceptsAnyHost: true}
	m := minio{s, issuer}
	command := exec.Command(binary, "server", "--quiet", "--address", s.Address, directory+"/data")
	command.Env = []string{
		"HOME=" + directory, "MINIO_BROWSER=off", "MINIO_UPDATE=off", "MINIO_ROOT_USER=" + root.ID, "MINIO_ROOT_PASSWORD=" + root.Secret,
		"MINIO_IDENTITY_OPENID_CONFIG_URL=" + issuer.URL, "MINIO_IDENTITY_OPENID_CLIENT_ID=" + tokenAudience,
	}
	process, err := harness.Start(s.Name, command)
	s.Accounts, s.Stop = m, func() {
		if process != nil {
			process.Stop()
		}
		issuer.Close()
		os.RemoveAll(directory)
	}
	if err == nil {
		err = m.setUp(process)
	}
	if err != nil {
		s.Stop()
		return nil, err
	}
	return s, nil
}

func (m minio) setUp(process *harness.Process) error {
	// MinIO reports that it is ready before its accounts are.
	for deadline := time.Now().Add(minioStartTimeout); ; time.Sleep(100 * time.Millisecond) {
		err := m.addPolicies()
		if err == nil {
			_, err = m.NewSession(PodRole, time.Minute)
		}
		if err == nil {
			break
		}
		if process.CheckRunning() != nil || time.Now().After(deadline) {
			return fmt.Errorf("MinIO did not start: %w\n%s", err, process.TakeLog())
		}
	}
	_, bucketErr := m.store.Administer(http.MethodPut, "/"+Bucket, http.Header{"X-Amz-Bucket-Object-Lock-Enabled": {"true"}}, nil)
	public := statement([]string{"s3:GetObject"}, Bucket+"/"+string(Public)+"*")
	public["Principal"] = "*"
	return errors.Join(bucketErr, m.put("/"+Bucket+"?policy", policyDocument(public)))
}

func (m minio) addPolicies() error {
	add := func(role Role) error {
		return m.put(adminAPI+"add-canned-policy?name="+string(role), policyFor(roles[role]))
	}
	return errors.Join(add(PodRole), add(StrangerRole))
}

func (m minio) NewKey(role Role) (Identity, error) {
	key := sigv4.Credentials{ID: rand.Text()[:20], Secret: rand.Text()}
	user, err := encryptForAdminAPI(fmt.Appendf(nil, `{"secretKey": %q, "status": "enabled"}`, key.Secret))
	return Identity{Credentials: key}, errors.Join(err, m.put(adminAPI+"add-user?accessKey="+key.ID, user),
		m.put(fmt.Sprintf("%sset-user-or-group-policy?isGroup=false&policyName=%s&userOrGroup=%s", adminAPI, role, key.ID), nil))
}

func (m minio) Revoke(key Identity) error {
	_, err := m.store.Administer(http.MethodDelete, adminAPI+"remove-user?accessKey="+key.ID, nil, nil)
	return err
}

func (m minio) put(target string, body []byte) error {
	_, err := m.store.Administer(http.MethodPut, target, nil, body)
	return err
}

func policyFor(rights origin.Rights) []byte {
	actions := []string{"s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:PutObjectTagging"}
	if !rights.HidesLabels {
		actions = append(actions, "s3:GetObjectTagging", "s3:GetObjectLegalHold", "s3:GetObjectRetention")
	}
	var statements []map[string]any
	for _, prefix := range rights.Prefixes {
		listing := statement([]string{"s3:ListBucket"}, Bucket)
		listing["Condition"] = map[string]any{"StringLike": map[string]string{"s3:prefix": prefix + "*"}}
		statements = append(statements, listing, statement(actions, Bucket+"/"+prefix+"*"))
	}
	return policyDocument(statements...)
}

func statement(actions []string, resource string) map[string]any {
	return map[string]any{"Effect": "Allow", "Action": actions, "Resource": "arn:aws:s3:::" + resource}
}

func policyDocument(statements ...map[string]any) []byte {
	return toJSON(map[string]any{"Version": "2012-10-17", "Statement": statements})
}

// toJSON is for maps of strings and numbers, which cannot fail.
func toJSON(value map[string]any) []byte {
	text, _ := json.Marshal(value)
	return text
}

// encryptForAdminAPI does what madmin-go's EncryptData does in FIPS mode, for a message of one sio fragment.
func encryptForAdminAPI(message []byte) ([]byte, error) {
	const pbkdf2WithAESGCM, iterations, finalFragment = 2, 8192, 0x80
	salt, nonce := []byte(rand.Text() + rand.Text())[:32], []byte(rand.Text())[:8]
	key, err := pbkdf2.Key(sha256.New, root.Secret, salt, iterations, 32)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}
	numbered := func(fragment byte) []byte { return slices.Concat(nonce, []byte{fragment, 0, 0, 0}) }
	associated := gcm.Seal([]byte{finalFragment}, numbered(0), nil, nil)
	return gcm.Seal(slices.Concat(salt, []byte{pbkdf2WithAESGCM}, nonce), numbered(1), message, associated), nil
}
