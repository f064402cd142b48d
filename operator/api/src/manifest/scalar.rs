//! What a YAML scalar means to kubectl, which follows neither YAML 1.1 nor 1.2 exactly: `no` is false, `010` is 8, and
//! `1:30`, `2027-01-01` and `12e4567` are text.

use k8s_openapi::ByteString;
use serde_json::Value;

/// 2^53: a float represents every whole number up to it exactly.
const MAX_EXACT: f64 = 9_007_199_254_740_992.0;

/// The meaning of a scalar.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scalar {
    Null,
    Bool(bool),
    /// In the range of `i64` or `u64`.
    Integer(i128),
    Float(f64),
    Text(String),
}

impl Scalar {
    /// The meaning of a scalar without quotes or a tag.
    pub(super) fn plain(text: &str) -> Self {
        match text {
            "" | "~" | "null" | "Null" | "NULL" => Self::Null,
            "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => Self::Bool(true),
            "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => Self::Bool(false),
            ".nan" | ".NaN" | ".NAN" => Self::Float(f64::NAN),
            ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => Self::Float(f64::INFINITY),
            "-.inf" | "-.Inf" | "-.INF" => Self::Float(f64::NEG_INFINITY),
            _ => number(text).unwrap_or_else(|| Self::Text(text.to_owned())),
        }
    }

    /// The meaning of a scalar with the tag `!!tag`. Unknown tags mean text.
    pub(super) fn tagged(tag: &str, text: &str) -> Result<Self, String> {
        let mismatch = || format!("the value does not fit its tag !!{tag}: correct it, or remove the tag");
        match (tag, Self::plain(text)) {
            ("null", value @ Self::Null)
            | ("bool", value @ Self::Bool(_))
            | ("int" | "float", value @ Self::Integer(_))
            | ("float", value @ Self::Float(_)) => Ok(value),
            ("null" | "bool" | "int" | "float", _) => Err(mismatch()),
            ("binary", _) => {
                let ByteString(bytes) =
                    serde_json::from_value(text.replace('\n', "").into()).map_err(|_| mismatch())?;
                Ok(Self::Text(String::from_utf8_lossy(&bytes).into_owned()))
            }
            _ => Ok(Self::Text(text.to_owned())),
        }
    }

    /// The scalar as a value in JSON.
    pub(super) fn into_value(self) -> Result<Value, String> {
        Ok(match self {
            Self::Null => Value::Null,
            Self::Bool(value) => value.into(),
            Self::Integer(value) => serde_json::Number::from_i128(value).into(),
            // kubectl sends `3.0` and `1e1` as 3 and 10.
            Self::Float(value) if value.fract() == 0.0 && value.abs() <= MAX_EXACT => (value as i64).into(),
            Self::Float(value) if value.is_finite() => value.into(),
            Self::Float(_) => return Err("Kubernetes has no numbers .inf and .nan: use quotes if this is text".into()),
            Self::Text(text) => text.into(),
        })
    }

    /// The scalar as a key in JSON.
    pub(super) fn into_key(self) -> Result<String, String> {
        Ok(match self {
            Self::Bool(value) => value.to_string(),
            Self::Integer(value) => value.to_string(),
            Self::Float(value) if (value as f32).is_finite() => float_key(value as f32),
            Self::Null | Self::Float(_) => return Err("the key is empty, null or infinite: put it in quotes".into()),
            Self::Text(text) => text,
        })
    }
}

fn number(text: &str) -> Option<Scalar> {
    let digits = match text.as_bytes().first()? {
        b'.' => text.to_owned(),
        b'+' | b'-' | b'0'..=b'9' => text.replace('_', ""),
        _ => return None,
    };
    let float = || digits.parse().ok().filter(|value: &f64| value.is_finite());
    integer(&digits).map(Scalar::Integer).or_else(|| float().map(Scalar::Float))
}

fn integer(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    // `from_str_radix` would accept a sign here.
    if digits.starts_with('+') {
        return None;
    }
    let amount = i128::from(u64::from_str_radix(digits, radix).ok()?);
    let value = if text.starts_with('-') { -amount } else { amount };
    (unsigned == text || i64::try_from(value).is_ok()).then_some(value)
}

/// As Go's format `%g`.
fn float_key(value: f32) -> String {
    let scientific = format!("{value:e}");
    match scientific.split_once('e').and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?))) {
        Some((digits, power)) if !(-4..6).contains(&power) => format!("{digits}e{power:+03}"),
        _ => value.to_string(),
    }
}
