package s3server

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"net/http"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// Dir is a Bucket whose objects are ordinary files: the key a/b is the file b in the directory a.
// Other programs may read the files at any time.
//
// An object is first written to a second directory, the staging directory, and is synced there. Only
// then is it renamed to its key. So a reader never finds half an object, even after a crash.
// The parts of multipart uploads are files in the staging directory too, and do not survive a restart.
//
// All paths are resolved by os.Root, so that no key or symbolic link leads out of the two directories.
type Dir struct {
	objects, staging *os.Root
	stagingDir       *os.File // holds the lock

	// mkdirMu makes a Put wait until a directory that another Put has just created is synced.
	mkdirMu sync.Mutex

	mu      sync.Mutex
	uploads map[string]string // the key of each upload, by ID
}

var _ Bucket = (*Dir)(nil)

// ErrLocked means that another process has the directory open.
var ErrLocked = errors.New("another process uses the directory")

// stagedPrefix begins the name of each entry that a Dir creates in its staging directory. A Dir removes
// no other entry, in case it is given a directory that has somebody's files.
const stagedPrefix = "s3-upload-"

func newStagedName() string { return stagedPrefix + rand.Text() }

// OpenDir opens the bucket in the directory objects, and removes unfinished uploads from the directory
// staging. Both are created if missing, and must be on one file system.
func OpenDir(objects, staging string) (_ *Dir, err error) {
	d := &Dir{uploads: map[string]string{}}
	if d.objects, err = createRoot(objects); err != nil {
		return nil, err
	}
	if d.staging, err = createRoot(staging); err != nil {
		return nil, errors.Join(err, d.objects.Close())
	}
	if err := d.takeStaging(); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

func createRoot(dir string) (*os.Root, error) {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return nil, err
	}
	return os.OpenRoot(dir)
}

// takeStaging locks the staging directory, and removes what a crash has left there.
func (d *Dir) takeStaging() (err error) {
	if d.stagingDir, err = d.staging.Open("."); err != nil {
		return err
	}
	err = unix.Flock(int(d.stagingDir.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrLocked
	}
	if err != nil {
		return fmt.Errorf("lock %s: %w", d.staging.Name(), err)
	}

	names, err := d.stagingDir.Readdirnames(0)
	for _, name := range names {
		if strings.HasPrefix(name, stagedPrefix) {
			err = errors.Join(err, d.staging.RemoveAll(name))
		}
	}
	return err
}

// Close releases the directories.
func (d *Dir) Close() {
	d.stagingDir.Close()
	d.staging.Close()
	d.objects.Close()
}

// isPath reports whether a key can be the path of a file. S3 also allows keys such as a//b and a/../b.
func isPath(key string) bool {
	return fs.ValidPath(key) && key != "." && !strings.ContainsRune(key, 0)
}

// isMissing reports whether err says that a path leads to no file.
func isMissing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ENAMETOOLONG)
}

// describe returns the Info of a file. The ETag is no MD5, which would have to be stored somewhere.
// Its hyphen tells clients so, as that of a multipart upload does.
func describe(key string, file fs.FileInfo) Info {
	etag := fmt.Sprintf(`"%x-%x"`, file.ModTime().UnixNano(), file.Size())
	return Info{Key: key, Size: file.Size(), ETag: etag, Modified: file.ModTime()}
}

// Put implements Bucket. It rejects a key that cannot be a path, and does not keep the content type.
func (d *Dir) Put(key, _ string, body io.Reader) (Info, error) {
	return d.write(key, copyFrom(body))
}

func copyFrom(body io.Reader) (fill func(io.Writer) error) {
	return func(w io.Writer) error {
		_, err := io.Copy(w, body)
		return err
	}
}

func checkKey(key string) error {
	if !isPath(key) {
		return badRequest("InvalidArgument", fmt.Sprintf("This store cannot keep the key %q as a file.", key))
	}
	return nil
}

// write stores what fill writes as an object, durably.
func (d *Dir) write(key string, fill func(io.Writer) error) (Info, error) {
	if err := checkKey(key); err != nil {
		return Info{}, err
	}

	staged, file, err := d.stage(fill)
	if err != nil {
		return Info{}, err
	}
	defer d.discard(staged)

	err = d.publish(staged, key)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		err = Errorf(http.StatusNotFound, "NoSuchBucket", "The directory %s has been removed.", d.objects.Name())
	case isMissing(err) || errors.Is(err, unix.EISDIR) || errors.Is(err, unix.EEXIST):
		err = badRequest("InvalidArgument", fmt.Sprintf("This store cannot keep the key %q as a file: %v.", key, err))
	}
	return describe(key, file), err
}

// stage writes and syncs a new file in the staging directory.
func (d *Dir) stage(fill func(io.Writer) error) (name string, _ fs.FileInfo, _ error) {
	name = newStagedName()
	f, err := d.staging.Create(name)
	if err != nil {
		return "", nil, err
	}
	if err = fill(f); err == nil {
		err = f.Sync()
	}
	file, statErr := f.Stat()
	if err := errors.Join(err, statErr, f.Close()); err != nil {
		return "", nil, errors.Join(err, d.staging.Remove(name))
	}
	return name, file, nil
}

// discard removes a staged file, unless it has been renamed. If that fails, the next OpenDir removes it.
func (d *Dir) discard(staged string) { _ = d.staging.Remove(staged) }

// publish moves a staged file to its key.
func (d *Dir) publish(staged, key string) error {
	d.mkdirMu.Lock()
	err := d.mkdir(path.Dir(key))
	d.mkdirMu.Unlock()
	if err != nil {
		return err
	}

	dir, err := d.objects.Open(path.Dir(key))
	if err != nil {
		return err
	}
	defer dir.Close()

	// os.Root cannot rename into another root.
	if err := unix.Renameat(int(d.stagingDir.Fd()), staged, int(dir.Fd()), path.Base(key)); err != nil {
		return err
	}
	return dir.Sync()
}

// mkdir creates a directory and its parents, durably.
func (d *Dir) mkdir(name string) error {
	if _, err := d.objects.Stat(name); !errors.Is(err, fs.ErrNotExist) || name == "." {
		return err
	}

	if err := d.mkdir(path.Dir(name)); err != nil {
		return err
	}
	if err := d.objects.Mkdir(name, 0o777); err != nil {
		return err
	}

	parent, err := d.objects.Open(path.Dir(name))
	if err != nil {
		return err
	}
	defer parent.Close()
	return parent.Sync()
}

// Open implements Bucket.
func (d *Dir) Open(key string) (io.ReadSeekCloser, Info, error) {
	if !isPath(key) {
		return nil, Info{}, ErrNoSuchKey
	}

	f, err := d.objects.Open(key)
	if isMissing(err) {
		return nil, Info{}, ErrNoSuchKey
	}
	if err != nil {
		return nil, Info{}, err
	}

	file, err := f.Stat()
	if err == nil && !file.Mode().IsRegular() {
		err = ErrNoSuchKey
	}
	if err != nil {
		f.Close()
		return nil, Info{}, err
	}
	return f, describe(key, file), nil
}

// Delete implements Bucket. Directories that become empty stay, and are in no listing.
func (d *Dir) Delete(key string) error {
	if !isPath(key) {
		return nil
	}
	file, err := d.objects.Lstat(key)
	if err == nil && !file.IsDir() {
		err = d.objects.Remove(key)
	}
	if isMissing(err) {
		return nil
	}
	return err
}

// List implements Bucket. It leaves out symbolic links.
func (d *Dir) List(prefix, after string) iter.Seq2[Info, error] {
	return func(yield func(Info, error) bool) { d.walk("", prefix, after, yield) }
}

// walk yields the objects whose keys begin with dir, which is empty or ends with a slash. It reports
// whether the listing goes on.
func (d *Dir) walk(dir, prefix, after string, yield func(Info, error) bool) bool {
	keys, err := d.children(dir)
	if err != nil {
		return isMissing(err) || yield(Info{}, err)
	}

	for _, key := range keys {
		if strings.HasSuffix(key, "/") {
			overlaps := strings.HasPrefix(key, prefix) || strings.HasPrefix(prefix, key)
			if overlaps && key+"\xff" > after && !d.walk(key, prefix, after, yield) {
				return false
			}
			continue
		}

		if !strings.HasPrefix(key, prefix) || key <= after {
			continue
		}

		var info Info
		file, err := d.objects.Lstat(key)
		if isMissing(err) {
			continue
		}
		if err == nil {
			info = describe(key, file)
		}
		if !yield(info, err) {
			return false
		}
	}
	return true
}

// children returns the keys of the files in dir, and those of its directories with a slash at the
// end. The slash puts them in the order of the keys below them: a.txt is before a/b.
func (d *Dir) children(dir string) (keys []string, _ error) {
	entries, err := fs.ReadDir(d.objects.FS(), path.Clean(dir))
	for _, entry := range entries {
		switch key := dir + entry.Name(); {
		case !isPath(key):
		case entry.IsDir():
			keys = append(keys, key+"/")
		case entry.Type().IsRegular():
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys, err
}

// CreateUpload implements Bucket.
func (d *Dir) CreateUpload(key, _ string) (string, error) {
	if err := checkKey(key); err != nil {
		return "", err
	}
	id := newStagedName()
	if err := d.staging.Mkdir(id, 0o777); err != nil {
		return "", err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.uploads[id] = key
	return id, nil
}

// Upload implements Bucket.
func (d *Dir) Upload(key, id string) (Upload, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if stored, ok := d.uploads[id]; !ok || stored != key {
		return nil, ErrNoSuchUpload
	}
	return dirUpload{dir: d, key: key, id: id}, nil
}

// dirUpload keeps part n as the file id/n of the staging directory.
type dirUpload struct {
	dir     *Dir
	key, id string
}

func (u dirUpload) partFile(n int) string { return u.id + "/" + strconv.Itoa(n) }

func (u dirUpload) PutPart(n int, body io.Reader) (Info, error) {
	staged, file, err := u.dir.stage(copyFrom(body))
	if err != nil {
		return Info{}, err
	}
	defer u.dir.discard(staged)
	return describe(u.key, file), uploadError(u.dir.staging.Rename(staged, u.partFile(n)))
}

func (u dirUpload) Part(n int) (Info, bool) {
	file, err := u.dir.staging.Stat(u.partFile(n))
	if err != nil {
		return Info{}, false
	}
	return describe(u.key, file), true
}

func (u dirUpload) Complete(parts []int) (Info, error) {
	info, err := u.dir.write(u.key, func(w io.Writer) error {
		for _, n := range parts {
			f, err := u.dir.staging.Open(u.partFile(n))
			if err != nil {
				return uploadError(err)
			}
			_, err = io.Copy(w, f)
			if err := errors.Join(err, f.Close()); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return Info{}, err
	}
	return info, u.Abort()
}

func (u dirUpload) Abort() error {
	u.dir.mu.Lock()
	delete(u.dir.uploads, u.id)
	u.dir.mu.Unlock()
	return u.dir.staging.RemoveAll(u.id)
}

// uploadError explains a missing file of an upload: another request has ended the upload.
func uploadError(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return ErrNoSuchUpload
	}
	return err
}
