//! Converts quantities to integers. Fractions round away from zero, like upstream's `Value` and `MilliValue`, so that a
//! request is never rounded down.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

/// Returns the quantity in whole units, such as bytes or devices.
pub fn value(quantity: &Quantity) -> i64 {
    parse_or_zero(quantity).value()
}

/// Returns the quantity in thousandths, such as milli-CPU.
pub fn milli_value(quantity: &Quantity) -> i64 {
    parse_or_zero(quantity).milli_value()
}

/// A malformed quantity counts as zero. The API server validates quantities, and errors cannot be reported here.
fn parse_or_zero(quantity: &Quantity) -> api::quantity::Quantity {
    quantity.0.parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values() {
        let check = |text: &str, whole: i64, milli: i64| {
            let quantity = Quantity(text.into());
            assert_eq!((value(&quantity), milli_value(&quantity)), (whole, milli), "{text}");
        };
        check("0", 0, 0);
        check("2", 2, 2000);
        check("100m", 1, 100);
        check("1.5", 2, 1500);
        check(".5", 1, 500);
        check("1e3", 1000, 1_000_000);
        check("1E", 1_000_000_000_000_000_000, i64::MAX);
        check("64Mi", 67_108_864, 67_108_864_000);
        check("1.5Gi", 1_610_612_736, 1_610_612_736_000);
        check("1n", 1, 1);
        check("-1", -1, -1000);
        check("128M", 128_000_000, 128_000_000_000);
        check("many", 0, 0);
    }
}
