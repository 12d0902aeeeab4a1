//! Settings that AWS's own tools also read: environment variables, and the files in `~/.aws`.

use std::io;
use std::path::{Path, PathBuf};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use super::Error;
use super::availability::read_keys;
use super::profile::Sections;
use rqlite_base::encoding;
use rqlite_base::secret::Secret;
use rqlite_base::world::World;

/// Groups of environment variables with credentials, in AWS's order of precedence. A group is used if its first
/// variable is set.
const CREDENTIALS: &[&[(&str, Key)]] = &[
    &[
        ("AWS_ACCESS_KEY_ID", Key::AccessKeyId),
        ("AWS_SECRET_ACCESS_KEY", Key::SecretAccessKey),
        ("AWS_SESSION_TOKEN", Key::Token),
    ],
    &[
        ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
        ("AWS_ROLE_ARN", Key::RoleArn),
        ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
        ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
    ],
];

/// Credentials of the instance or container, which are used if there are no others.
const INSTANCE_CREDENTIALS: &[(&str, Key)] = &[
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Key::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Key::ContainerAuthorizationTokenFile),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

/// Settings of a profile from which AWS's tools would get credentials. This program doesn't support them, and ignores
/// them.
const UNSUPPORTED: &[&str] =
    &["role_arn", "source_profile", "credential_process", "sso_session", "sso_start_url", "web_identity_token_file"];

/// The domains of regions outside of `amazonaws.com`, by the beginning of the region's name.
const PARTITIONS: &[(&str, &str)] = &[
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("us-isof-", "csp.hci.ic.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
];
const AWS: &str = "amazonaws.com";

/// Returns the domain of AWS in `region`.
pub(crate) fn partition(region: &str) -> &'static str {
    PARTITIONS.iter().find(|(start, _)| region.starts_with(start)).map_or(AWS, |(_, domain)| domain)
}

/// The settings from the environment, with a profile as the fallback for what the environment doesn't set.
pub(crate) struct Aws<'a> {
    pub world: &'a World,
    pub profile: &'a Profile,
}

/// One profile from `~/.aws/credentials` and `~/.aws/config`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Profile {
    access_key_id: Option<String>,
    secret_access_key: Option<Secret>,
    session_token: Option<Secret>,
    region: Option<String>,
    endpoint_url: Option<Secret>,
    /// A setting from [`UNSUPPORTED`].
    unsupported: Option<&'static str>,
    /// Why one of the files was skipped.
    unreadable: Option<String>,
}

impl Aws<'_> {
    /// Returns the URL of the object store, or `None` if it is AWS itself.
    pub(crate) fn endpoint(&self) -> Option<String> {
        let given = |name| non_empty(self.world.host.env(name));
        given("AWS_ENDPOINT_URL_S3")
            .or_else(|| given("AWS_ENDPOINT_URL"))
            .or_else(|| self.profile.endpoint_url.as_ref().map(|url| url.reveal().clone()))
    }

    pub(crate) fn region(&self) -> Option<String> {
        let given = |name| non_empty(self.world.host.env(name));
        given("AWS_REGION").or_else(|| given("AWS_DEFAULT_REGION")).or_else(|| self.profile.region.clone())
    }

    /// Gives `builder` the credentials of the environment, or else those of the profile. If there are none, `builder`
    /// uses the credentials of the instance or container.
    pub(crate) fn credentials(&self, mut builder: AmazonS3Builder, region: &str) -> AmazonS3Builder {
        let given = |name: &str| non_empty(self.world.host.env(name));
        let add = |builder: AmazonS3Builder, group: &[(&str, Key)]| {
            let values = group.iter().filter_map(|(name, key)| Some((*key, given(name)?)));
            values.fold(builder, |builder, (key, value)| builder.with_config(key, value))
        };
        if partition(region) != AWS {
            builder = builder.with_config(Key::StsEndpoint, format!("https://sts.{region}.{}", partition(region)));
        }
        if let Some(group) = CREDENTIALS.iter().find(|group| given(group[0].0).is_some()) {
            return add(builder, group);
        }
        let Profile { access_key_id, secret_access_key, session_token, unsupported, .. } = &self.profile;
        if let (Some(id), Some(secret)) = (access_key_id, secret_access_key) {
            let builder = builder.with_access_key_id(id).with_secret_access_key(secret.reveal());
            return session_token.iter().fold(builder, |builder, token| builder.with_token(token.reveal()));
        }
        let unsupported = unsupported.map(|setting| format!("{setting} in ~/.aws"));
        let token = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
        if let Some(setting) = unsupported.or_else(|| given(token).map(|_| token.into())) {
            tracing::warn!(
                "{setting} isn't supported and is ignored: the account of the machine or container is used instead; to use \
                 another one, set access_key_id and secret_access_key"
            );
        }
        if let Some(why) = &self.profile.unreadable {
            tracing::warn!("cannot read {why}; the account of the machine or container is used");
        }
        add(builder, INSTANCE_CREDENTIALS)
    }
}

impl Profile {
    /// Reads the profile that `AWS_PROFILE` names, or else the profile `default`. A file that can't be read is skipped,
    /// as by AWS's own tools: `HOME` may be that of another user. `has_keys` says that the configuration has the keys.
    pub(crate) fn read(world: &World, has_keys: bool) -> Result<Self, Error> {
        let mut unreadable = None;
        let mut sections = |variable: &str, usual: &str| {
            let given = non_empty(world.host.env(variable)).map(PathBuf::from);
            let path = given.or_else(|| Some(Path::new(&world.host.env("HOME")?).join(".aws").join(usual)))?;
            let read = read_keys(&*world.disk, &path).transpose()?;
            let read = read.and_then(|bytes| encoding::decode(&bytes).map_err(io::Error::other));
            let text = read.map_err(|error| unreadable = Some(format!("{}: {error}", path.display()))).ok()?;
            Some(Sections::parse(&text))
        };
        let credentials = sections("AWS_SHARED_CREDENTIALS_FILE", "credentials").unwrap_or_default();
        let config = sections("AWS_CONFIG_FILE", "config").unwrap_or_default();
        let name = non_empty(world.host.env("AWS_PROFILE"));
        let profile = Self::of(name.as_deref().unwrap_or("default"), &credentials, &config);
        match (name.filter(|_| profile == Self::default()), unreadable) {
            (Some(name), None) => {
                Err(Error::Failed(format!("~/.aws has no profile {name:?} with keys, a region or an endpoint")))
            }
            (Some(_), Some(why)) if !has_keys => Err(Error::Failed(why)),
            (_, unreadable) => Ok(Self { unreadable, ..profile }),
        }
    }

    /// Returns the profile `name`. Values in `credentials` take precedence over those in `config`, where the section
    /// may also be called `profile NAME`.
    fn of(name: &str, credentials: &Sections, config: &Sections) -> Self {
        let named = format!("profile {name}");
        let in_config = |key: &str| config.get(&named, key).or_else(|| config.get(name, key));
        let value = |key: &str| credentials.get(name, key).or_else(|| in_config(key)).map(String::from);
        let services = in_config("services").map(|services| format!("services {services}"));
        let of_s3 = services.and_then(|services| Some(config.get(&services, "s3.endpoint_url")?.to_string()));
        Self {
            access_key_id: value("aws_access_key_id"),
            secret_access_key: value("aws_secret_access_key").map(Secret::from),
            session_token: value("aws_session_token").map(Secret::from),
            region: value("region"),
            endpoint_url: of_s3.or_else(|| value("endpoint_url")).map(Secret::from),
            unsupported: UNSUPPORTED.iter().copied().find(|key| value(key).is_some()),
            unreadable: None,
        }
    }
}

/// Also trims the value, because a secret that was made with `echo` ends with a line break.
fn non_empty(value: Option<String>) -> Option<String> {
    value.map(|value| value.trim().to_string()).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_os::test_host::world_with;

    #[test]
    fn a_profile_without_usable_credentials_leaves_the_account_of_the_machine() {
        let world = world_with(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://localhost/account")]);
        let profile = Profile { unsupported: Some("role_arn"), ..Profile::default() };
        let builder = Aws { world: &world, profile: &profile }.credentials(AmazonS3Builder::new(), "us-east-1");
        let used = builder.get_config_value(&Key::ContainerCredentialsFullUri);
        assert_eq!(used.as_deref(), Some("http://localhost/account"));
    }

    #[test]
    fn a_profile_is_in_two_files() {
        let credentials =
            "[default]\naws_access_key_id = A\naws_secret_access_key = a/b+c\\d#e\n\n[other]\naws_access_key_id=B\n";
        let config = "[default]\nregion = eu-west-1\n[profile other]\nregion = us-east-2\nendpoint_url = http://store\n\
                      [profile third]\nservices = mine\nendpoint_url = http://store\nrole_arn = arn:x\n\
                      [services mine]\ns3 =\n  endpoint_url = http://mine\n";
        let profile = |name| Profile::of(name, &Sections::parse(credentials), &Sections::parse(config));
        assert_eq!(profile("default").secret_access_key, Some("a/b+c\\d#e".into()));
        assert_eq!(profile("default").region.as_deref(), Some("eu-west-1"));

        let other = profile("other");
        assert_eq!((other.access_key_id.as_deref(), other.secret_access_key), (Some("B"), None));
        assert_eq!(other.region.as_deref(), Some("us-east-2"));
        assert_eq!(other.endpoint_url, Some("http://store".into()));

        let third = profile("third");
        assert_eq!((third.endpoint_url, third.unsupported), (Some("http://mine".into()), Some("role_arn")));
        assert_eq!(profile("nobody"), Profile::default());
    }

    #[test]
    fn each_partition_has_its_domain() {
        assert_eq!(partition("eu-west-1"), "amazonaws.com");
        assert_eq!(partition("us-gov-west-1"), "amazonaws.com");
        assert_eq!(partition("cn-north-1"), "amazonaws.com.cn");
    }
}
